//! Implements `etcd-lifeboat prune`.

use crate::cli::exit_code::{self, usage_error};
use crate::cli::flags::retention::{DEFAULT_MAX_BACKUPS, RetentionArgs, RetentionTypeArg};
use crate::cli::output::{self, Format};
use policy::retention::rules::RetentionLimit;
use repository::directory::{DEFAULT_ROOT, Repository};
use repository::prune::{ManualPruneOutcome, ManualPruneRequest};
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::PathBuf;
use text::escape::counted;

/// Remove backups according to a retention policy
///
/// The policy is applied separately to each backup origin (see `backup --origin`). The most recent
/// verified backup, held backups and files that etcd-lifeboat did not create are never removed.
///
/// The last two backups taken before an etcd reset or restore are retained for at least seven days,
/// unless you remove them with --forget. The two most recent of these pairs, and the pair with the
/// most keys, are retained for 13 months.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat prune --type RetentionNumber --max-number-of-backups 5 --dry-run
  etcd-lifeboat prune --type RetentionSize --max-size-of-backups-gb 20")]
pub(crate) struct Args {
    /// Backup directory
    #[arg(long = "backup-dir", aliases = ["backup-path", "backupPath"], value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: PathBuf,
    /// Retention policy; by default, RetentionNumber keeps 15 backups and RetentionSize keeps 10
    /// GiB
    #[arg(
        long = "type",
        value_enum,
        value_name = "TYPE",
        required_unless_present = "forget",
        help_heading = "Retention"
    )]
    kind: Option<RetentionTypeArg>,
    #[command(flatten)]
    retention: RetentionArgs,
    /// Remove backups retained from before etcd was reset or restored. Specify one backup, as shown
    /// by `list`. The other backups retained from the same reset or restore are also removed. No
    /// retention policy is applied
    #[arg(long, value_name = "BACKUP", conflicts_with = "kind", help_heading = None)]
    forget: Option<String>,
    /// Show what would be removed and why, without removing anything
    #[arg(long, help_heading = None)]
    dry_run: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table", help_heading = None)]
    output: Format,
}

/// The command's output. Scripts depend on its JSON.
#[derive(Serialize)]
struct PruneResult {
    kept: Vec<String>,
    removed: Vec<String>,
    reasons: BTreeMap<String, String>,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let policy = match args.kind {
        Some(kind) => args
            .retention
            .policy(kind, DEFAULT_MAX_BACKUPS)
            .map_err(usage_error)?,
        None => RetentionLimit::None,
    };
    let repository = Repository::open_as_owner(&args.backup_path)?;
    let request = match &args.forget {
        Some(name) => ManualPruneRequest::Forget(name),
        None => ManualPruneRequest::Policy(policy),
    };
    let ManualPruneOutcome {
        removals,
        kept,
        problems,
    } = request.run(&repository, args.dry_run)?;
    output::print(&match args.output {
        Format::Json => {
            let names = removals.iter().map(|removal| removal.name.clone());
            let reasons = removals.iter().map(|removal| removal.reason.clone());
            output::json(&PruneResult {
                kept,
                removed: names.clone().collect(),
                reasons: names.zip(reasons).collect(),
            })?
        }
        Format::Table => {
            let verb = if args.dry_run {
                "would remove"
            } else {
                "removed"
            };
            let lines = removals
                .iter()
                .map(|removal| format!("{verb} {}: {}\n", removal.name, removal.reason));
            lines.collect::<String>() + &format!("{} retained\n", counted(kept.len(), "backup"))
        }
    });
    for problem in &problems {
        output::error(problem);
    }
    Ok(exit_code::success_if(problems.is_empty()))
}
