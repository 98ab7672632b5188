//! Implements `etcd-lifeboat hold`.

use crate::cli::{exit_code, output};
use repository::directory::{DEFAULT_ROOT, Repository};
use std::path::PathBuf;

/// Protect a backup from automatic removal until you release it
///
/// A held backup does not count toward retention limits and is never removed automatically, not
/// even to free disk space. `list` shows which backups are held.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat hold 2026-11-22_031500
  etcd-lifeboat hold --release 2026-11-22_031500")]
pub(crate) struct Args {
    /// Backup name, as shown by `list`
    name: String,
    /// Release the hold, so that retention applies to the backup again
    #[arg(long)]
    release: bool,
    /// Backup directory
    #[arg(long = "backup-dir", alias = "backup-path", value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: PathBuf,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let repository = Repository::open_as_owner(&args.backup_path)?;
    let name = &args.name;
    let status = if args.release {
        repository.release(name)?;
        "is no longer held; the retention policy applies to it again"
    } else {
        repository.hold(name)?;
        "is now held and will not be removed automatically"
    };
    output::print(&format!("{name} {status}\n"));
    Ok(exit_code::SUCCESS)
}
