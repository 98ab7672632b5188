//! Implements `etcd-lifeboat send-backup`, which `export` runs on a node.

use crate::cli::exit_code::{self, usage_error};
use crate::cli::output;
use repository::directory::{DEFAULT_ROOT, Repository, describe_imported};
use repository::transfer::send_backup;
use std::io::IsTerminal;
use std::path::PathBuf;

/// Write a backup to standard output as a tar archive
///
/// Treat the output as a secret: it contains the cluster's private keys.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat send-backup > newest.tar
  etcd-lifeboat send-backup 2026-11-22_031500 | ssh elsewhere tar x")]
pub(crate) struct Args {
    /// Backup name [default: the most recent verified backup taken on this node]
    name: Option<String>,
    /// Backup directory
    #[arg(long = "backup-dir", alias = "backup-path", value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: PathBuf,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let out = std::io::stdout();
    if out.is_terminal() {
        return Err(usage_error(
            "cannot write a tar archive to a terminal: redirect the output to a file or a pipe",
        ));
    }
    let repository = Repository::open_as_owner(&args.backup_path)?;
    let mut skipped = repository.entries()?;
    skipped.retain(|entry| entry.is_secondary && args.name.is_none());
    if let Some(imported) = describe_imported(&skipped) {
        output::note(&format!(
            "ignoring backups that were not taken on this node: {imported}. To send one of them, \
             specify its name"
        ));
    }
    send_backup(&repository, args.name.as_deref(), out.lock())?;
    Ok(exit_code::SUCCESS)
}
