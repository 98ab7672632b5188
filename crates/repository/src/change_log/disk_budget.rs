//! The disk space of the log: how much it can have, and what a backup gets of it.
//!
//! How long the history is follows from what the disk had over days. What is written at a moment follows from what is free then: a disk that is nearly
//! full must not become full beside etcd.

use super::directory::ChangeLog;
use super::error::ChangeLogError;
use crate::directory::Space;
use change_log::compaction::Stored;
use change_log::{Limits, limit_now};
use disk::durable_file;
use disk::regular_file::read_small;
use jiff::Timestamp;
use std::io;

const LIMITS_FILE: &str = "limits.json";
const MAX_LIMITS_BYTES: u64 = 1 << 12;
/// New changes can have so much in addition, also in a log that is young or was shortened.
const MIN_NEW_BYTES: u64 = 64 << 20;
/// New files can have this part of what is free, also of the reserve: it is there for a shortage.
const PART_OF_FREE: u64 = 2;

/// How much the log can have.
pub(super) struct Share {
    limits: Limits,
    /// What all segments could have together by the space of this moment.
    now_bytes: u64,
    /// When that was.
    at: Timestamp,
    reserve_bytes: Option<u64>,
}

/// The free space of the disk, and the part of it above the reserve.
struct Free {
    bytes: u64,
    above_reserve_bytes: u64,
}

impl Free {
    fn of(log: &ChangeLog, reserve_bytes: Option<u64>) -> Result<Self, ChangeLogError> {
        let space = Space::at(log.dir()).map_err(io::Error::other);
        let space = space.map_err(ChangeLogError::io("check the free space in", log.dir()))?;
        let reserve_bytes = space.reserve_bytes(reserve_bytes);
        Ok(Free {
            bytes: space.free_bytes,
            above_reserve_bytes: space.free_bytes.saturating_sub(reserve_bytes),
        })
    }
}

impl Share {
    pub(super) fn of(
        log: &ChangeLog,
        reserve_bytes: Option<u64>,
        at: Timestamp,
    ) -> Result<Self, ChangeLogError> {
        let own_bytes: u64 = log.all()?.iter().map(|one| one.bytes).sum();
        let free = Free::of(log, reserve_bytes)?;
        let known = read_small(&log.dir().join(LIMITS_FILE), MAX_LIMITS_BYTES).ok();
        let known = known.and_then(|json| serde_json::from_slice(&json).ok());
        Ok(Share {
            limits: known.unwrap_or_else(|| Limits::first(own_bytes)),
            now_bytes: limit_now(free.above_reserve_bytes, own_bytes),
            at,
            reserve_bytes,
        })
    }

    /// What all segments can have together, by the space of the last days.
    pub(super) fn max_bytes(&self) -> u64 {
        self.limits.max_bytes().max(self.now_bytes)
    }

    /// What a merge can write now, before its segments are removed.
    pub(super) fn for_merge_bytes(&self, log: &ChangeLog) -> Result<u64, ChangeLogError> {
        Ok(Free::of(log, self.reserve_bytes)?.above_reserve_bytes)
    }

    /// What places can have now. Their size follows from the number of keys.
    pub(super) fn for_places_bytes(&self, log: &ChangeLog) -> Result<u64, ChangeLogError> {
        Ok(Free::of(log, self.reserve_bytes)?.bytes / PART_OF_FREE)
    }

    /// What new segments can have now.
    pub(super) fn for_new_bytes(&self, log: &ChangeLog) -> Result<u64, ChangeLogError> {
        let max_bytes = self.max_bytes().saturating_add(MIN_NEW_BYTES);
        Ok(max_bytes.min(self.for_places_bytes(log)?))
    }

    /// Notes the space of this moment.
    pub(super) fn keep(&self, log: &ChangeLog) {
        let seen = self.limits.seen(self.at, self.now_bytes);
        if seen != self.limits
            && let Ok(json) = serde_json::to_vec(&seen)
        {
            // On a full disk, the next reading notes it.
            let _ = durable_file::replace(&log.dir().join(LIMITS_FILE), &json);
        }
    }
}

/// What a backup got from the log.
#[derive(Debug, Default)]
pub struct Freed {
    pub bytes: u64,
    /// The log begins here now. `None` if nothing was removed.
    pub since: Option<Timestamp>,
    /// The first problem. What could be removed is removed nevertheless.
    pub problem: Option<ChangeLogError>,
}

impl ChangeLog {
    /// All segments but the newest one, with which the log goes on.
    fn removable(&self) -> Result<Vec<Stored>, ChangeLogError> {
        let mut stored = self.stored()?;
        stored.pop();
        Ok(stored)
    }

    /// How much space a backup can get from the log.
    pub fn removable_bytes(&self) -> u64 {
        let removable = self.removable().unwrap_or_default();
        removable.iter().map(|one| one.bytes).sum()
    }

    /// Removes the oldest segments, until they had so many bytes.
    pub fn free(&self, wanted_bytes: u64) -> Freed {
        let mut freed = Freed::default();
        let locked = self.lock().and_then(|lock| Ok((lock, self.removable()?)));
        let (_lock, removable) = match locked {
            Ok(locked) => locked,
            Err(problem) => {
                freed.problem = Some(problem);
                return freed;
            }
        };
        for one in removable {
            if freed.bytes >= wanted_bytes {
                break;
            }
            let path = self.dir().join(one.name.to_string());
            match durable_file::remove_file(&path) {
                Ok(()) => {
                    freed.bytes = freed.bytes.saturating_add(one.bytes);
                    freed.since = Some(one.name.until);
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
