//! Holds the result of the last upgrade check.

use jiff::Timestamp;
use upgrade_check::{Answer, BOOTSTRAP_TOKEN, DISRUPTION_BUDGETS};

/// How many findings are named. `upgrade-check` shows all.
const NAMED: usize = 10;

/// What was found.
#[cfg_attr(not(feature = "kubernetes"), allow(dead_code))]
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UpgradeReadiness {
    pub(crate) checked_at: Timestamp,
    /// The next minor release.
    pub(crate) to: String,
    /// What blocks the upgrade. Empty if nothing is known that does.
    pub(crate) blocked_by: Vec<String>,
    /// Why no server of k3s or RKE2 can start from the newest backup.
    pub(crate) wrong_token: Option<String>,
}

impl UpgradeReadiness {
    /// Whether a person has something to do.
    pub(crate) fn is_bad(&self) -> bool {
        self.wrong_token.is_some() || !self.blocked_by.is_empty()
    }

    /// Whether the same was found.
    pub(crate) fn says_the_same(&self, other: &Self) -> bool {
        (&self.to, &self.blocked_by, &self.wrong_token)
            == (&other.to, &other.blocked_by, &other.wrong_token)
    }

    pub(crate) fn new(answer: &Answer) -> Self {
        // Many clusters have a pod that must not be away. That only matters when its node is drained.
        let blocking = answer
            .findings
            .iter()
            .filter(|one| one.blocks && one.check != DISRUPTION_BUDGETS);
        let blocking = blocking.map(|one| format!("{}: {}", one.check, one.subject));
        let token = answer
            .findings
            .iter()
            .find(|one| one.check == BOOTSTRAP_TOKEN);
        UpgradeReadiness {
            checked_at: Timestamp::now(),
            to: answer.to.clone(),
            blocked_by: blocking.take(NAMED).collect(),
            wrong_token: token.map(|one| one.problem.clone()),
        }
    }
}
