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
    pub(crate) description: String,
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
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.0 != names
            && let Ok(timeline) = Timeline::load(repository, entries)
        {
            let previous = timeline
                .incarnations()
                .into_iter()
                .filter_map(|(_, incarnation)| {
                    let backup = incarnation
                        .newest
                        .clone()
                        .filter(|_| !incarnation.is_running)?;
                    let (ended, incarnation) = (incarnation.until, incarnation.to_string());
                    Some(PreviousCluster {
                        backup,
                        description: incarnation,
                        ended,
                    })
                });
            *cache = (names, previous.collect());
        }
        cache.1.clone()
    }
}
