//! A life of the cluster, what is known of it, and a moment in it.

use jiff::Timestamp;
use policy::metadata::ClusterRecord;
use std::path::PathBuf;

/// A moment of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moment {
    /// The number of the life, as the timeline counts them.
    pub life: usize,
    /// All changes up to and with this revision are in it.
    pub revision: i64,
    /// The last time at which the cluster is known to have been in this state.
    pub at: Timestamp,
}

/// A proven backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownBackup {
    pub path: PathBuf,
    pub life: usize,
    pub revision: i64,
    /// When its snapshot was taken.
    pub at: Timestamp,
    pub(super) cluster_id: u64,
    /// Counts the backups of the repository.
    pub(super) order: u64,
    pub(super) is_secondary: bool,
    /// What people know the cluster by.
    pub(super) cluster: Option<ClusterRecord>,
    pub(super) keys: u64,
    /// When its life began, if the record says it.
    pub(super) began: Option<Timestamp>,
}

impl KnownBackup {
    /// This revision and that of the backup, the lower one first.
    #[must_use]
    pub fn between(&self, revision: i64) -> (i64, i64) {
        (revision.min(self.revision), revision.max(self.revision))
    }
}

/// A life of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Life {
    /// Whether it runs now.
    pub is_running: bool,
    /// The first and the last time from which something of it is known.
    pub since: Timestamp,
    pub until: Timestamp,
    /// When the cluster of Kubernetes was created. A restored cluster keeps this time.
    pub created_at: Option<Timestamp>,
    /// The number of keys in its newest backup. `None` if it has no backup.
    pub keys: Option<u64>,
    /// The name of its newest backup.
    pub newest: Option<String>,
}
