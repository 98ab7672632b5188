//! Defines cluster incarnations, their backups, and points in time within them.

use jiff::Timestamp;
use policy::metadata::ClusterMetadata;
use std::path::PathBuf;

/// A state of the cluster, identified by incarnation and revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimelinePoint {
    /// The incarnation, as numbered by the timeline.
    pub life: usize,
    /// The last revision whose changes are all included.
    pub revision: i64,
    /// The last time at which the cluster is known to have been in this state.
    pub at: Timestamp,
}

/// A verified backup and the incarnation that it belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimelineBackup {
    pub path: PathBuf,
    pub life: usize,
    pub revision: i64,
    /// When its snapshot was taken.
    pub at: Timestamp,
    pub(super) cluster_id: u64,
    /// The backup's sequence number in the repository.
    pub(super) order: u64,
    pub(super) is_secondary: bool,
    /// Details that help the user recognize the cluster.
    pub(super) cluster: Option<ClusterMetadata>,
    pub(super) keys: u64,
    /// When its incarnation began, if the metadata records that.
    pub(super) began: Option<Timestamp>,
}

impl TimelineBackup {
    /// Returns `revision` and the backup's revision in ascending order.
    #[must_use]
    pub fn revision_range(&self, revision: i64) -> (i64, i64) {
        (revision.min(self.revision), revision.max(self.revision))
    }
}

/// A summary of one incarnation: the span between two resets or restores of etcd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IncarnationSpan {
    pub is_running: bool,
    /// `since` and `until` bound the time that its backups and change log cover.
    pub since: Timestamp,
    pub until: Timestamp,
    /// When the Kubernetes cluster was created. A restored cluster keeps this time.
    pub created_at: Option<Timestamp>,
    /// The number of keys in its newest backup. `None` if it has no backup.
    pub keys: Option<u64>,
    /// The name of its newest backup.
    pub newest: Option<String>,
}
