//! Frees just enough space for a backup run, by removing old backups and then, if necessary, the
//! oldest change log segments. [`SpaceGuard`] then protects the reserve while the run writes.
//!
//! The change log goes last because it is small and covers a week of recovery points. The oldest
//! backup is large, and retention would remove it after the run anyway.
//!
//! Filesystems release space late: btrfs at a commit, XFS in the background, and all of them only
//! when the last process closes the file. The run therefore waits after each removal, and removes
//! nothing more if the space does not appear. `syncfs` would make btrfs release it at once, but
//! would also flush all other dirty pages on a disk that etcd may share.

use crate::error::{BackupRunError, Result, check_not_stopped};
use crate::events::BackupRunEvent;
use crate::persistent_state::{PendingReclaim, PersistentRunState};
use disk::progress::SharedMonitor;
use jiff::Timestamp;
use policy::retention::rules::{BackupCandidate, BackupRemoval, removals_for_space};
use policy::retention::thinning::TieredBackups;
use policy::retention::tiers::RetentionTierCounts;
use repository::change_log::{ChangeLog, ChangeLogError};
use repository::directory::RepositoryEntryKind;
use repository::directory::disk_usage::DiskUsage;
use repository::directory::{LockedRepository, Repository};
use repository::recovery_window::BridgeVerifier;
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, Instant};

/// btrfs commits every 30 s, and releases the space of removed files by the second commit.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// After this long, runs stop expecting the freed space, because other files may have used it.
const PENDING_EXPIRY_HOURS: i64 = 1;
/// Filesystem metadata may consume some of the freed space.
const EXPECTED_PERCENT: u64 = 90;
/// The number of bytes between two free space checks.
pub(crate) const SPACE_CHECK_BYTES: u64 = 64 << 20;

/// Returns the space needed for a full backup, including the block hashes and the archive.
pub(crate) fn needed_bytes(db_bytes: u64) -> u64 {
    db_bytes.saturating_add(hashes_and_archive_bytes(db_bytes))
}

/// Returns the space needed for the block hashes and the archive.
pub(crate) fn hashes_and_archive_bytes(db_bytes: u64) -> u64 {
    (db_bytes / 100).saturating_add(1 << 20)
}

/// Estimates the space needed for an incremental backup. The run retries if this is too low.
pub(crate) fn incremental_needed_bytes(db_bytes: u64) -> u64 {
    const CHANGED_FRACTION_DIVISOR: u64 = 8;
    needed_bytes(db_bytes / CHANGED_FRACTION_DIVISOR)
}

/// Returns whether a snapshot fits in addition to the rest of a running backup.
pub fn has_space_beside_backup(
    repository: &Repository,
    db_bytes: u64,
    reserve_bytes: Option<u64>,
) -> Result<bool> {
    let entries = repository.entries()?;
    let partial = entries
        .iter()
        .filter(|entry| matches!(entry.kind, RepositoryEntryKind::Partial));
    let allocated_bytes =
        partial.map(|entry| entry.disk_bytes).sum::<u64>() + repository.spare_bytes();
    let rest_bytes = needed_bytes(db_bytes).saturating_sub(allocated_bytes);
    Ok(repository.space()?.has_space_for(
        needed_bytes(db_bytes).saturating_add(rest_bytes),
        reserve_bytes,
    ))
}

#[derive(Clone)]
pub(crate) struct SpaceGuard {
    pub(crate) repository: Repository,
    pub(crate) reserve_bytes: u64,
}

impl SpaceGuard {
    pub(crate) fn check(&self) -> Result<()> {
        self.check_for(0)
    }

    /// Fails if writing `needed_bytes` would use up part of the reserve.
    pub(crate) fn check_for(&self, needed_bytes: u64) -> Result<()> {
        let free_bytes = self.repository.space()?.free_bytes;
        if free_bytes < self.reserve_bytes.saturating_add(needed_bytes) {
            return Err(BackupRunError::InsufficientSpace {
                free_bytes,
                needed_bytes: needed_bytes.max(SPACE_CHECK_BYTES),
                reserve_bytes: self.reserve_bytes,
            });
        }
        Ok(())
    }
}

pub(crate) struct SpaceReclaimer<'r> {
    pub(crate) repository: &'r LockedRepository,
    pub(crate) monitor: &'r SharedMonitor,
    pub(crate) on_event: &'r dyn Fn(BackupRunEvent),
    pub(crate) now: Timestamp,
    /// The initial backups. They are read once, because a removal does not affect the others.
    pub(crate) candidates: OnceCell<Vec<BackupCandidate>>,
}

impl SpaceReclaimer<'_> {
    /// Removes old backups and changes until `needed_bytes` are free in addition to the reserve.
    /// The tiered backups of `thinned_origin` are thinned first.
    pub(crate) fn ensure_free(
        &self,
        needed_bytes: u64,
        reserve_bytes: u64,
        thinned_origin: Option<&str>,
    ) -> Result<()> {
        let target_bytes = needed_bytes.saturating_add(reserve_bytes);
        let mut state = PersistentRunState::load(self.repository);
        let free_bytes = self.free_bytes()?;
        if free_bytes >= target_bytes {
            return self.clear_awaited(&mut state);
        }
        if let Some(pending) = &state.awaited
            && pending.is_removed(self.repository.root())
            && self.now.duration_since(pending.at).as_hours().abs() < PENDING_EXPIRY_HOURS
            && free_bytes < pending.expected_free_bytes()
        {
            return Err(pending.error(free_bytes, target_bytes));
        }
        let insufficient = |free_bytes| BackupRunError::InsufficientSpace {
            free_bytes,
            needed_bytes,
            reserve_bytes,
        };
        // Backups that could not be removed. Others are removed instead.
        let mut stuck = BTreeSet::new();
        let changes = ChangeLog::for_repository(self.repository);
        let mut log_bytes = changes.removable_bytes();
        loop {
            let free_bytes = self.free_bytes()?;
            if free_bytes >= target_bytes {
                return self.clear_awaited(&mut state);
            }
            let shortage_bytes = target_bytes - free_bytes;
            let removals = match self.plan(shortage_bytes, &stuck, thinned_origin, reserve_bytes)? {
                Ok(removals) => removals,
                Err(backup_bytes) => {
                    // Truncate only once, so that other writers cannot eat up the change log.
                    let log_bytes = std::mem::take(&mut log_bytes);
                    let rest_bytes = shortage_bytes.saturating_sub(backup_bytes);
                    if log_bytes < rest_bytes {
                        return Err(insufficient(free_bytes));
                    }
                    self.remove_changes(&changes, rest_bytes, target_bytes)?;
                    continue;
                }
            };
            let (tiered, regular): (Vec<_>, Vec<_>) =
                removals.into_iter().partition(|removal| removal.is_history);
            if !tiered.is_empty() {
                self.remove_tiered_backups(&tiered, target_bytes, &mut stuck)?;
            } else if self.remove_regular_backups(regular, target_bytes, &mut state, &mut stuck)? {
                break;
            }
        }
        match self.free_bytes()? {
            free_bytes if free_bytes < target_bytes => Err(insufficient(free_bytes)),
            _ => self.clear_awaited(&mut state),
        }
    }

    /// Removes backups one at a time, waiting for the space of each, until enough is free. Returns
    /// `false` if a removal fails, because the remaining ones may then not suffice.
    fn remove_regular_backups(
        &self,
        removals: Vec<BackupRemoval>,
        target_bytes: u64,
        state: &mut PersistentRunState,
        stuck: &mut BTreeSet<String>,
    ) -> Result<bool> {
        for removal in removals {
            check_not_stopped(&**self.monitor)?;
            let free_bytes_before = self.free_bytes()?;
            if free_bytes_before >= target_bytes {
                break;
            }
            let pending = PendingReclaim {
                removed: removal.name.clone(),
                at: self.now,
                free_bytes_before,
                expected_bytes: removal.disk_bytes,
            };
            // Save before removing, so that after a crash the next run knows that space is pending.
            // On a completely full disk, saving only succeeds after the removal.
            state.awaited = Some(pending.clone());
            let saved = state.save(self.repository);
            if !self.remove(&removal, stuck) {
                state.awaited = None;
                // If this fails, the stale entry is ignored as long as the backup exists.
                let _ = state.save(self.repository);
                return Ok(false);
            }
            if saved.is_err() {
                state.save(self.repository)?;
            }
            match self.wait_for(&pending, target_bytes) {
                // btrfs frees an extent only once no part of it is in use, which is unpredictable.
                Err(BackupRunError::SpaceNotFreed { .. }) if is_btrfs(self.repository.root()) => {}
                waited => waited?,
            }
        }
        Ok(true)
    }

    /// Removes a backup. Returns `false` on failure, or if the backup has since been held.
    fn remove(&self, removal: &BackupRemoval, stuck: &mut BTreeSet<String>) -> bool {
        match self.repository.remove(&removal.name) {
            Ok(true) => {
                (self.on_event)(if removal.is_history {
                    BackupRunEvent::HistoryRemovedForSpace(removal.clone())
                } else {
                    BackupRunEvent::RemovedForSpace(removal.clone())
                });
                return true;
            }
            Ok(false) => {}
            Err(error) => (self.on_event)(BackupRunEvent::RemovalFailed(error.to_string())),
        }
        stuck.insert(removal.name.clone());
        false
    }

    /// Selects the backups to remove. If all of them together are not enough, the inner error is
    /// the space that they would free.
    fn plan(
        &self,
        shortage_bytes: u64,
        stuck: &BTreeSet<String>,
        thinned_origin: Option<&str>,
        reserve_bytes: u64,
    ) -> Result<Result<Vec<BackupRemoval>, u64>> {
        let entries = self.repository.entries()?;
        // Reports progress only. A request to stop is handled before each removal.
        let progress = || {
            let _ = self.monitor.advance(0);
        };
        let load = || self.repository.candidates_local_newest(&entries, &progress);
        let known = self.candidates.get_or_init(load);
        let remaining = entries.iter().filter_map(|entry| {
            let known = known
                .iter()
                .find(|candidate| candidate.name == entry.name)?;
            let held = entry.held || stuck.contains(&entry.name);
            Some(BackupCandidate {
                held,
                ..known.clone()
            })
        });
        let candidates: Vec<_> = remaining.collect();
        let usage = DiskUsage::measure(self.repository, &entries, &progress);
        let freed_by = |names: &[&str]| {
            progress();
            usage.freed_by(&names.iter().copied().collect())
        };
        let removals = removals_for_space(&candidates, shortage_bytes, freed_by);
        let takes_tiered = removals.iter().flatten().any(|removal| removal.is_history);
        // Thin first, because the oldest tiered backup is the start of the recovery window.
        let verifier = BridgeVerifier {
            repository: self.repository,
            reserve_bytes: Some(reserve_bytes),
            monitor: &**self.monitor,
        };
        let redundant = thinned_origin.filter(|_| takes_tiered).and_then(|origin| {
            TieredBackups::new(&candidates, origin, RetentionTierCounts::NONE)
                .select_redundant(&|base, backup, length| verifier.is_bridged(base, backup, length))
        });
        Ok(match redundant {
            Some(removal) => Ok(vec![BackupRemoval {
                disk_bytes: freed_by(&[&removal.name]),
                ..removal
            }]),
            None => removals,
        })
    }

    /// Removes the oldest changes, and waits for their space.
    fn remove_changes(
        &self,
        changes: &ChangeLog,
        rest_bytes: u64,
        target_bytes: u64,
    ) -> Result<()> {
        let free_bytes_before = self.free_bytes()?;
        let deadline = Instant::now() + RECLAIM_TIMEOUT;
        let freed = loop {
            let freed = changes.reclaim_space(rest_bytes);
            let is_locked = matches!(freed.problem, Some(ChangeLogError::Locked));
            if !is_locked || Instant::now() >= deadline {
                break freed;
            }
            check_not_stopped(&**self.monitor)?;
            std::thread::sleep(POLL_INTERVAL);
        };
        if let Some(problem) = freed.problem {
            (self.on_event)(BackupRunEvent::RemovalFailed(problem.to_string()));
        }
        let Some(since) = freed.since else {
            return Ok(());
        };
        (self.on_event)(BackupRunEvent::ChangesRemovedForSpace(since));
        self.wait_best_effort(
            ".changes".into(),
            free_bytes_before,
            freed.bytes,
            target_bytes,
        )
    }

    /// Removes hourly and daily backups. Each frees little, so their space is awaited together.
    fn remove_tiered_backups(
        &self,
        tiered: &[BackupRemoval],
        target_bytes: u64,
        stuck: &mut BTreeSet<String>,
    ) -> Result<()> {
        let free_bytes_before = self.free_bytes()?;
        let mut expected_bytes: u64 = 0;
        for removal in tiered {
            check_not_stopped(&**self.monitor)?;
            if !self.remove(removal, stuck) {
                break;
            }
            expected_bytes = expected_bytes.saturating_add(removal.disk_bytes);
        }
        if expected_bytes == 0 {
            return Ok(());
        }
        let newest = tiered.last().map(|removal| removal.name.clone());
        let removed = newest.unwrap_or_default();
        self.wait_best_effort(removed, free_bytes_before, expected_bytes, target_bytes)
    }

    /// Waits for space, but tolerates a shortfall so that the run can try further removals.
    fn wait_best_effort(
        &self,
        removed: String,
        free_bytes_before: u64,
        expected_bytes: u64,
        target_bytes: u64,
    ) -> Result<()> {
        let pending = PendingReclaim {
            removed,
            at: self.now,
            free_bytes_before,
            expected_bytes,
        };
        match self.wait_for(&pending, target_bytes) {
            Err(BackupRunError::SpaceNotFreed { .. }) | Ok(()) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn free_bytes(&self) -> Result<u64> {
        Ok(self.repository.space()?.free_bytes)
    }

    fn clear_awaited(&self, state: &mut PersistentRunState) -> Result<()> {
        if state.awaited.take().is_some() {
            state.save(self.repository)?;
        }
        Ok(())
    }

    fn wait_for(&self, pending: &PendingReclaim, target_bytes: u64) -> Result<()> {
        let deadline = Instant::now() + RECLAIM_TIMEOUT;
        loop {
            let free_bytes = self.free_bytes()?;
            if free_bytes >= target_bytes.min(pending.expected_free_bytes()) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(pending.error(free_bytes, target_bytes));
            }
            check_not_stopped(&**self.monitor)?;
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

fn is_btrfs(dir: &Path) -> bool {
    os::storage::filesystem(dir) == Some(os::Filesystem::Btrfs)
}

impl PendingReclaim {
    /// Returns whether the backup is gone. The entry is saved before the removal, which can fail.
    fn is_removed(&self, root: &Path) -> bool {
        let path = root.join(&self.removed);
        path.symlink_metadata()
            .is_err_and(|error| error.kind() == ErrorKind::NotFound)
    }

    /// Returns the amount of free space at which the removal counts as complete.
    fn expected_free_bytes(&self) -> u64 {
        let expected_bytes = self.expected_bytes / 100 * EXPECTED_PERCENT;
        self.free_bytes_before.saturating_add(expected_bytes)
    }

    fn error(&self, free_bytes: u64, target_bytes: u64) -> BackupRunError {
        BackupRunError::SpaceNotFreed {
            removed: self.removed.clone(),
            expected_bytes: self.expected_bytes,
            free_bytes,
            target_bytes,
        }
    }
}
