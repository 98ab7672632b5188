//! Renders the result of `upgrade-check` as a checklist that can be pasted into a ticket.

use crate::cli::output::one_line;
use std::fmt::Write;
use text::time::format_local;
use upgrade_check::{FindingCertainty, UpgradeFailurePhase, UpgradeFinding, UpgradeReport};

pub(super) fn render_report(report: &UpgradeReport) -> String {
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
