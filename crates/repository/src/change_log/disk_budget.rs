//! Limits the change log's disk usage, and reclaims space from it for backups.
//!
//! The length of the log depends on the free space over several days. Each write is also limited by
//! the current free space, so that the log never fills a disk that etcd may share.

use super::error::ChangeLogError;
use super::segment_files::ChangeLog;
use crate::directory::{FilesystemSpace, Repository};
use change_log::compaction::SegmentFileInfo;
use change_log::{RollingDiskBudget, budget_for_free_space};
use disk::durable_file;
use disk::regular_file::read_small;
use jiff::Timestamp;
use std::io;

const LIMITS_FILE: &str = "limits.json";
const MAX_LIMITS_BYTES: u64 = 1 << 12;
/// Extra allowance for new segments, which even a young or truncated log gets.
const MIN_NEW_BYTES: u64 = 64 << 20;
/// New files may use the free space divided by this, including the reserve, which exists for
/// shortages.
const FREE_SPACE_DIVISOR: u64 = 2;

pub(super) struct LogBudget {
    limits: RollingDiskBudget,
    /// The limit for all segments, based on the free space at `at`.
    current_bytes: u64,
    at: Timestamp,
    reserve_bytes: Option<u64>,
}

fn measure_space(log: &ChangeLog) -> Result<FilesystemSpace, ChangeLogError> {
    let space = FilesystemSpace::measure(log.dir()).map_err(io::Error::other);
    space.map_err(ChangeLogError::io("check the free space in", log.dir()))
}

fn usable_bytes(log: &ChangeLog, reserve_bytes: Option<u64>) -> Result<u64, ChangeLogError> {
    let space = measure_space(log)?;
    let reserve_bytes = space.reserve_bytes(reserve_bytes);
    Ok(space.free_bytes.saturating_sub(reserve_bytes))
}

/// Returns the log's share of the disk budget, unless there is no backup to calculate it from.
fn share_bytes(log: &ChangeLog, reserve_bytes: Option<u64>, own_bytes: u64) -> Option<u64> {
    let repository = Repository::open(log.dir().parent()?).ok()?;
    let space = repository.space().ok()?;
    let budget = space.budget(
        repository.root(),
        reserve_bytes,
        repository.newest_snapshot_bytes()?,
    );
    Some(budget.log_limit_bytes(
        space.free_bytes.saturating_add(repository.spare_bytes()),
        own_bytes,
    ))
}

impl LogBudget {
    pub(super) fn load(
        log: &ChangeLog,
        reserve_bytes: Option<u64>,
        at: Timestamp,
    ) -> Result<Self, ChangeLogError> {
        let segments = log.list_all_segments()?;
        let own_bytes = segments.iter().map(|segment| segment.bytes).sum();
        let usable_bytes = usable_bytes(log, reserve_bytes)?;
        let stored = read_small(&log.dir().join(LIMITS_FILE), MAX_LIMITS_BYTES).ok();
        let stored = stored.and_then(|json| serde_json::from_slice(&json).ok());
        Ok(LogBudget {
            limits: stored.unwrap_or_else(|| RollingDiskBudget::new(own_bytes)),
            current_bytes: budget_for_free_space(
                usable_bytes,
                own_bytes,
                share_bytes(log, reserve_bytes, own_bytes).unwrap_or_default(),
            ),
            at,
            reserve_bytes,
        })
    }

    /// Returns the limit for all segments, based on the free space of recent days.
    pub(super) fn max_bytes(&self) -> u64 {
        self.limits.max_bytes().max(self.current_bytes)
    }

    /// Returns how much a merge may write before its inputs are removed.
    pub(super) fn for_merge_bytes(&self, log: &ChangeLog) -> Result<u64, ChangeLogError> {
        usable_bytes(log, self.reserve_bytes)
    }

    /// Returns how much the key index may use. Its size depends on the number of keys.
    pub(super) fn for_key_index_bytes(&self, log: &ChangeLog) -> Result<u64, ChangeLogError> {
        Ok(measure_space(log)?.free_bytes / FREE_SPACE_DIVISOR)
    }

    /// Returns how much new segments may use.
    pub(super) fn for_new_bytes(&self, log: &ChangeLog) -> Result<u64, ChangeLogError> {
        let max_bytes = self.max_bytes().saturating_add(MIN_NEW_BYTES);
        Ok(max_bytes.min(self.for_key_index_bytes(log)?))
    }

    /// Persists the current free space measurement.
    pub(super) fn save(&self, log: &ChangeLog) {
        let updated = self.limits.with_sample(self.at, self.current_bytes);
        if updated != self.limits
            && let Ok(json) = serde_json::to_vec(&updated)
        {
            // If the disk is full, a later write records it.
            let _ = durable_file::replace(&log.dir().join(LIMITS_FILE), &json);
        }
    }
}

/// The result of removing segments to free space for a backup.
#[derive(Debug, Default)]
pub struct ReclaimedSpace {
    pub bytes: u64,
    /// The new start of the log, or `None` if nothing was removed.
    pub since: Option<Timestamp>,
    /// The first error. Other segments are still removed.
    pub problem: Option<ChangeLogError>,
}

impl ChangeLog {
    /// Returns all segments except the newest, which is needed to continue the log.
    fn removable(&self) -> Result<Vec<SegmentFileInfo>, ChangeLogError> {
        let mut stored = self.list_segments()?;
        stored.pop();
        Ok(stored)
    }

    pub fn removable_bytes(&self) -> u64 {
        let removable = self.removable().unwrap_or_default();
        removable.iter().map(|segment| segment.bytes).sum()
    }

    /// Removes the oldest segments until `target_bytes` are freed.
    pub fn reclaim_space(&self, target_bytes: u64) -> ReclaimedSpace {
        let mut freed = ReclaimedSpace::default();
        let locked = self.lock().and_then(|lock| Ok((lock, self.removable()?)));
        let (_lock, removable) = match locked {
            Ok(locked) => locked,
            Err(problem) => {
                freed.problem = Some(problem);
                return freed;
            }
        };
        for segment in removable {
            if freed.bytes >= target_bytes {
                break;
            }
            let path = self.dir().join(segment.name.to_string());
            match durable_file::remove_file(&path) {
                Ok(()) => {
                    freed.bytes = freed.bytes.saturating_add(segment.bytes);
                    freed.since = Some(segment.name.until);
                }
                Err(error) => {
                    let problem = ChangeLogError::io("remove", &path)(error);
                    freed.problem.get_or_insert(problem);
                }
            }
        }
        freed
    }
}
