//! Holds the result of the last upgrade check.

use jiff::Timestamp;
use upgrade_check::{BOOTSTRAP_TOKEN, DISRUPTION_BUDGETS, UpgradeReport};

/// The number of findings to report. `upgrade-check` shows all of them.
const MAX_REPORTED_FINDINGS: usize = 10;

#[cfg_attr(not(feature = "kubernetes"), allow(dead_code))]
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UpgradeReadiness {
    pub(crate) checked_at: Timestamp,
    /// The next minor release of Kubernetes.
    pub(crate) to: String,
    /// The findings that block the upgrade.
    pub(crate) blocked_by: Vec<String>,
    /// Why no k3s or RKE2 server could start from the newest backup.
    pub(crate) wrong_token: Option<String>,
}

impl UpgradeReadiness {
    pub(crate) fn needs_attention(&self) -> bool {
        self.wrong_token.is_some() || !self.blocked_by.is_empty()
    }

    pub(crate) fn has_same_findings(&self, other: &Self) -> bool {
        (&self.to, &self.blocked_by, &self.wrong_token)
            == (&other.to, &other.blocked_by, &other.wrong_token)
    }

    pub(crate) fn new(report: &UpgradeReport) -> Self {
        // Many clusters have a strict PodDisruptionBudget, which matters only during a node drain.
        let findings = || report.findings.iter();
        let blocking =
            findings().filter(|finding| finding.blocks && finding.check != DISRUPTION_BUDGETS);
        let blocking = blocking.map(|finding| format!("{}: {}", finding.check, finding.subject));
        let token = findings().find(|finding| finding.check == BOOTSTRAP_TOKEN);
        UpgradeReadiness {
            checked_at: Timestamp::now(),
            to: report.to.clone(),
            blocked_by: blocking.take(MAX_REPORTED_FINDINGS).collect(),
            wrong_token: token.map(|finding| finding.problem.clone()),
        }
    }
}
