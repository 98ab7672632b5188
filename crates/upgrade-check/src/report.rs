//! Defines the result of an upgrade check.

use crate::finding::{UpgradeFinding, sort_findings};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The result of an upgrade check. Scripts depend on its JSON form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeReport {
    /// The nodes whose backups were read.
    pub nodes: Vec<String>,
    /// The point in time at which the objects were captured.
    pub at: Timestamp,
    /// The current Kubernetes version.
    pub from: String,
    pub to: String,
    /// The minor releases that must be installed in between.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub through: Vec<String>,
    /// The current etcd version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd: Option<String>,
    /// The etcd minor release after the upgrade.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_etcd: Option<String>,
    /// The latest Kubernetes release in the table of removals.
    pub newest_known: String,
    /// Whether that table covers the target version.
    pub is_known: bool,
    /// In the order in which to fix them.
    pub findings: Vec<UpgradeFinding>,
    /// What could not be checked, and why.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_checked: Vec<String>,
}

impl UpgradeReport {
    /// Returns whether the target version is covered and no finding blocks the upgrade.
    pub fn is_unblocked(&self) -> bool {
        self.is_known && self.blocking_count() == 0
    }

    pub fn blocking_count(&self) -> usize {
        self.findings.iter().filter(|other| other.blocks).count()
    }
}

/// Merges the reports of several nodes, as each has its own files and member. `reports` must start
/// with the latest. Returns `None` if it is empty.
#[must_use]
pub fn merge_reports(reports: Vec<UpgradeReport>) -> Option<UpgradeReport> {
    let mut reports = reports.into_iter();
    let mut merged = reports.next()?;
    for report in reports {
        merged.nodes.extend(report.nodes);
        for finding in report.findings {
            let is_same = |other: &UpgradeFinding| {
                other.check == finding.check && other.subject == finding.subject
            };
            if !merged.findings.iter().any(is_same) {
                merged.findings.push(finding);
            }
        }
        for reason in report.not_checked {
            if !merged.not_checked.contains(&reason) {
                merged.not_checked.push(reason);
            }
        }
    }
    sort_findings(&mut merged.findings);
    Some(merged)
}
