//! Stores state that must survive a failed run in the repository's `.notes.json`. A missing or
//! corrupt file does not affect any backup.

use disk::durable_file;
use disk::regular_file::read_small;
use etcd_file::live_copy::CompactionMarkers;
use jiff::Timestamp;
use policy::retention::tiers::TieredRetentionSettings;
use repository::directory::{LockedRepository, Repository, RepositoryError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const FILE: &str = ".notes.json";
const MAX_BYTES: u64 = 1 << 16;
/// A node has only a few members, even over years.
const MAX_MEMBERS: usize = 100;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PersistentRunState {
    /// When each member was last asked for its HashKV, even if that run failed.
    pub(crate) compared: BTreeMap<String, Timestamp>,
    /// Space that a removal should have freed, but that the filesystem has not released yet.
    pub(crate) awaited: Option<PendingReclaim>,
    /// A compaction that a run has waited for in vain. After a crash, etcd may never finish it
    /// (etcd-io/etcd#17780).
    pub(crate) stalled_compaction: Option<CompactionMarkers>,
    /// The origin of a backup server with no explicitly set tier, so that other commands thin them too.
    thinned_origin: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PendingReclaim {
    /// The name of the removed backup.
    pub(crate) removed: String,
    pub(crate) at: Timestamp,
    pub(crate) free_bytes_before: u64,
    /// Bytes that the removal should free.
    pub(crate) expected_bytes: u64,
}

impl PersistentRunState {
    /// Loads the state, or returns the default if the file is unreadable.
    pub(crate) fn load(repository: &Repository) -> PersistentRunState {
        let json = read_small(&repository.root().join(FILE), MAX_BYTES);
        serde_json::from_slice(&json.unwrap_or_default()).unwrap_or_default()
    }

    /// Returns the origin whose tiered backups may be thinned. A run that has settings for them also
    /// records the answer.
    pub(crate) fn thinned_origin(
        repository: &LockedRepository,
        tiers: TieredRetentionSettings,
        origin: String,
    ) -> Option<String> {
        let mut state = Self::load(repository);
        let own = matches!(
            tiers,
            TieredRetentionSettings::Kept {
                hourly: None | Some(0),
                daily: None
            }
        )
        .then_some(origin);
        if tiers != TieredRetentionSettings::Unchanged && state.thinned_origin != own {
            state.thinned_origin = own;
            // If the disk is full, the next run records it.
            let _ = state.save(repository);
        }
        state.thinned_origin
    }

    pub(crate) fn update(
        repository: &LockedRepository,
        change: impl FnOnce(&mut Self),
    ) -> Result<(), RepositoryError> {
        let mut state = Self::load(repository);
        change(&mut state);
        state.save(repository)
    }

    pub(crate) fn save(&mut self, repository: &LockedRepository) -> Result<(), RepositoryError> {
        while self.compared.len() > MAX_MEMBERS {
            let oldest = self.compared.iter().min_by_key(|(_, at)| **at);
            let Some(oldest) = oldest.map(|(member, _)| member.clone()) else {
                break;
            };
            self.compared.remove(&oldest);
        }
        let path = repository.root().join(FILE);
        let mut json = serde_json::to_vec(self).unwrap_or_default();
        json.push(b'\n');
        durable_file::replace(&path, &json).map_err(RepositoryError::io("write", &path))
    }
}
