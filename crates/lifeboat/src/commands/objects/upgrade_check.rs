//! Implements `etcd-lifeboat upgrade-check`, which finds blockers for the next upgrade.

use super::object_output::warning_printer;
use crate::cli::exit_code;
use crate::cli::output::{self, one_line};
use crate::commands::objects::selector_args::HistorySourceArgs;
use queries::ClusterHistory;
use queries::local::{LocalHistory, LocalHistoryOptions, check_upgrade};
use queries::result_line::ResultLine;
use repository::directory::Repository;
use std::fmt::Write;
use std::path::Path;
use text::display::format_local;
use upgrade_check::{
    FindingCertainty, KubernetesVersion, UpgradeFailurePhase, UpgradeFinding, UpgradeReport,
};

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
    let opened = args.source.request().open_state(None)?;
    let history = &opened.history;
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
        UpgradeFormat::Text => render_report(&report),
        UpgradeFormat::Json => output::json(&report)?,
        UpgradeFormat::Lines => {
            serde_json::to_string(&ResultLine::UpgradeCheck(Box::new(report)))? + "\n"
        }
    });
    Ok(code)
}

/// Renders a checklist that can be pasted into a ticket.
fn render_report(report: &UpgradeReport) -> String {
    let etcd = match (&report.etcd, &report.next_etcd) {
        (Some(from), Some(to)) if from.starts_with(&format!("{to}.")) => {
            format!(" (etcd remains at {})", one_line(to))
        }
        (Some(now), Some(next)) => format!(" (etcd {} to {})", one_line(now), one_line(next)),
        _ => String::new(),
    };
    let through = match report.through.as_slice() {
        [] => String::new(),
        releases => format!(" via {}", one_line(&releases.join(", "))),
    };
    let mut text = format!(
        "Upgrade from Kubernetes {} to {}{through}{etcd}\nBased on the most recent backups (from \
         {}) and changes recorded up to {}\n\n{}\n",
        one_line(&report.from),
        one_line(&report.to),
        one_line(&report.nodes.join(", ")),
        format_local(report.at),
        summary(report),
    );
    for (number, finding) in (1..).zip(&report.findings) {
        append_finding(&mut text, number, finding);
    }
    if !report.not_checked.is_empty() {
        text += "\nNot checked:\n";
        for reason in &report.not_checked {
            let _ = writeln!(text, "  - {}", one_line(reason));
        }
    }
    text
}

fn summary(report: &UpgradeReport) -> String {
    let blocking = report.blocking_count();
    let others = match report.findings.len() - blocking {
        0 => String::new(),
        1 => " 1 non-blocking finding needs review.".into(),
        others => format!(" {others} non-blocking findings need review."),
    };
    match blocking {
        0 if !report.is_known => format!(
            "Cannot determine whether the upgrade is safe: this version of etcd-lifeboat \
             can only check Kubernetes versions up to {}.{others}",
            one_line(&report.newest_known)
        ),
        0 => format!("No blocking issues found.{others}"),
        1 => format!("1 finding blocks the upgrade.{others}"),
        several => format!("{several} findings block the upgrade.{others}"),
    }
}

fn append_finding(text: &mut String, number: usize, finding: &UpgradeFinding) {
    let when = match finding.breaks {
        UpgradeFailurePhase::Before => "now or soon, even without an upgrade",
        UpgradeFailurePhase::During => "during the upgrade",
        UpgradeFailurePhase::After => "after the upgrade",
        UpgradeFailurePhase::Unknown => "at an unknown time",
    };
    let certainty = match finding.certainty {
        FindingCertainty::Certain => "certain",
        FindingCertainty::Likely => "likely",
        FindingCertainty::Possible => "possible",
        FindingCertainty::Unknown => "likelihood unknown",
    };
    let blocks = if finding.blocks {
        "blocking"
    } else {
        "needs review"
    };
    let _ = write!(
        text,
        "\n{number}. {}: {} ({blocks})\n   Breaks: {when} ({certainty})\n   {}\n   Action: {}\n",
        one_line(&finding.check),
        one_line(&finding.subject),
        one_line(&finding.problem),
        one_line(&finding.advice),
    );
    for command in &finding.commands {
        let _ = writeln!(text, "     {}", one_line(command));
    }
}
