//! Implements `etcd-lifeboat upgrade-check`, which finds blockers for the next upgrade.

use super::object_output::warning_printer;
use super::upgrade_report;
use crate::cli::{exit_code, output};
use crate::commands::objects::selector_args::HistorySourceArgs;
use queries::ClusterHistory;
use queries::local::{LocalHistory, LocalHistoryOptions, check_upgrade};
use queries::result_line::ResultLine;
use repository::directory::Repository;
use std::path::Path;
use upgrade_check::{KubernetesVersion, UpgradeReport};

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum UpgradeFormat {
    /// Human-readable report, suitable for a ticket
    Text,
    /// Machine-readable JSON
    Json,
    /// The format in which `kubectl lifeboat` reads results from a node.
    #[value(hide = true)]
    Lines,
}

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct TargetVersionArgs {
    /// Kubernetes version to upgrade to. Use your distribution's format, such as 1.38,
    /// v1.33.11+rke2r1, or 4.21 for OpenShift [default: the next minor release]
    #[arg(long, value_name = "VERSION")]
    pub(crate) to: Option<KubernetesVersion>,
}

/// Check the cluster for problems that would break its next upgrade
///
/// Reads the most recent backup, its control-plane archive and the change log on this node. Makes
/// no changes and does not query etcd.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat upgrade-check
  etcd-lifeboat upgrade-check --to 1.37 --output json
  etcd-lifeboat upgrade-check --from snapshot.db

Exit codes: 0 no blockers, 1 blockers found or result unknown, 2 usage error.")]
pub(crate) struct Args {
    #[command(flatten)]
    to: TargetVersionArgs,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    output: UpgradeFormat,
    #[command(flatten)]
    source: HistorySourceArgs,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let (history, _download) = args.source.open()?;
    print(history.upgrade_check(args.to.to)?, args.output)
}

pub(crate) fn check_local_backups(backup_path: &Path) -> anyhow::Result<UpgradeReport> {
    let repository = Repository::open_as_owner(backup_path)?;
    let history = LocalHistory::from_directory(
        repository,
        LocalHistoryOptions::default(),
        warning_printer(),
    );
    Ok(check_upgrade(&history, None)?)
}

pub(super) fn print(report: UpgradeReport, format: UpgradeFormat) -> anyhow::Result<u8> {
    let code = exit_code::success_if(report.is_unblocked());
    output::print(&match format {
        UpgradeFormat::Text => upgrade_report::render_report(&report),
        UpgradeFormat::Json => output::json(&report)?,
        UpgradeFormat::Lines => {
            serde_json::to_string(&ResultLine::UpgradeCheck(Box::new(report)))? + "\n"
        }
    });
    Ok(code)
}
