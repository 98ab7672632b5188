//! Tracks the previous clusters whose backups are retained.

use jiff::{SignedDuration, Timestamp};
use repository::directory::{Repository, RepositoryEntry};
use repository::timeline::Timeline;
use std::sync::{Mutex, PoisonError};

/// How long a reset or restore is reported, so that the user can check that it was intended.
const REPORT_PERIOD: SignedDuration = SignedDuration::from_hours(7 * 24);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PreviousCluster {
    /// The name of the cluster's newest backup.
    pub(crate) backup: String,
    /// A description of the incarnation for the user.
    pub(crate) life: String,
    pub(crate) ended: Timestamp,
}

impl PreviousCluster {
    pub(crate) fn ended_recently(&self, now: Timestamp) -> bool {
        now.duration_since(self.ended) < REPORT_PERIOD
    }
}

/// Caches the previous clusters by the list of backup names, which determines them.
#[derive(Default)]
pub(crate) struct PreviousClusterCache(Mutex<(Vec<String>, Vec<PreviousCluster>)>);

impl PreviousClusterCache {
    /// Returns the previous clusters in `repository`, or the cached ones if it cannot be read.
    pub(crate) fn load(
        &self,
        repository: &Repository,
        entries: &[RepositoryEntry],
    ) -> Vec<PreviousCluster> {
        // An imported backup does not mean that etcd was restored or reset on this node.
        let local = entries.iter().filter(|entry| !entry.is_imported());
        let entries = &local.cloned().collect::<Vec<_>>();
        let backups = entries.iter().filter(|entry| entry.metadata().is_some());
        let names: Vec<_> = backups.map(|entry| entry.name.clone()).collect();
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.0 != names
            && let Ok(timeline) = Timeline::load(repository, entries)
        {
            let former = timeline.incarnations().into_iter().filter_map(|(_, life)| {
                let backup = life.newest.clone().filter(|_| !life.is_running)?;
                let (ended, life) = (life.until, life.to_string());
                Some(PreviousCluster {
                    backup,
                    life,
                    ended,
                })
            });
            *known = (names, former.collect());
        }
        known.1.clone()
    }
}
