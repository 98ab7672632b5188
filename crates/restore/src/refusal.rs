//! Defines why a restore refuses an intact database. Backups are flagged by the same rules.

use etcd_file::new_cluster::Facts;

/// A cluster state that must not be carried into a new cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// Holds the IDs of the affected members, in hex.
    #[error("the database contains a CORRUPT alarm for member {}, whose data differed from the \
         rest of the cluster", .0.join(", "))]
    CorruptAlarm(Vec<String>),
    #[error(
        "the cluster was being downgraded to etcd {0}, and the downgrade would resume after a \
         restore"
    )]
    Downgrade(String),
}

impl Refusal {
    #[must_use]
    pub fn of(facts: &Facts) -> Option<Self> {
        Self::corrupt_alarm(facts).or_else(|| Self::downgrade(facts))
    }

    pub(super) fn corrupt_alarm(facts: &Facts) -> Option<Self> {
        let members: Vec<_> = facts.corrupt.iter().map(|id| format!("{id:x}")).collect();
        (!members.is_empty()).then_some(Refusal::CorruptAlarm(members))
    }

    #[must_use]
    pub fn downgrade(facts: &Facts) -> Option<Self> {
        facts.downgrade.clone().map(Refusal::Downgrade)
    }

    pub(super) fn advice(&self) -> &'static str {
        match self {
            Refusal::CorruptAlarm(_) => {
                "Use a backup taken before the alarm, or pass --allow-corrupt-alarm to \
                 restore anyway"
            }
            Refusal::Downgrade(_) => {
                "Use a backup taken before the downgrade started or after it finished"
            }
        }
    }
}
