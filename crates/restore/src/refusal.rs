//! Defines why a restore refuses an intact database. Backups are flagged by the same rules.

use etcd_file::new_cluster::DatabaseInfo;

/// A cluster state that must not be carried into a new cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RestoreRefusal {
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

impl RestoreRefusal {
    #[must_use]
    pub fn from_facts(info: &DatabaseInfo) -> Option<Self> {
        Self::corrupt_alarm(info).or_else(|| Self::downgrade(info))
    }

    pub(super) fn corrupt_alarm(info: &DatabaseInfo) -> Option<Self> {
        let members: Vec<_> = info.corrupt.iter().map(|id| format!("{id:x}")).collect();
        (!members.is_empty()).then_some(RestoreRefusal::CorruptAlarm(members))
    }

    #[must_use]
    pub fn downgrade(info: &DatabaseInfo) -> Option<Self> {
        info.downgrade.clone().map(RestoreRefusal::Downgrade)
    }

    pub(super) fn advice(&self) -> &'static str {
        match self {
            RestoreRefusal::CorruptAlarm(_) => {
                "Use a backup taken before the alarm, or pass --allow-corrupt-alarm to \
                 restore anyway"
            }
            RestoreRefusal::Downgrade(_) => {
                "Use a backup taken before the downgrade started or after it finished"
            }
        }
    }
}
