//! Turns the events of an etcd watch on all keys into segments.
//!
//! An event carries the record that etcd stored, with three exceptions that this module handles:
//!
//! - The sub-revision is not sent. It is the event's position within its revision, because the
//!   watch covers all keys (etcd: `server/storage/mvcc/kvstore_txn.go`).
//! - The event for a deletion has a `mod_revision`, but the stored tombstone has only the key
//!   (etcd: `server/storage/mvcc/watchable_store_txn.go`).
//! - The previous record and the lease's TTL are not sent. The caller looks them up when
//!   [`WatchBatch`] asks for them.

use crate::LogPosition;
use crate::change_batch::{
    Batch, BatchLookup, MAX_BATCH_BYTES, SegmentOrigin, SegmentWriteOptions,
};
use crate::database_ingest::IngestStart;
use crate::key_index::KeyIndex;
use crate::record::{LogRecord, LogRecordKind, without_value};
use crate::segment_header::{LastRecordChecksum, RaftProgress, SegmentHeader, TimestampedRevision};
use crate::source_database::IngestError;
use etcd_file::bolt::ElementValue;
use etcd_file::mvcc::{KeyValue, Revision};
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

/// The memory that a map entry needs in addition to its key and value.
const ENTRY_BYTES: usize = 128;
const SECOND: SignedDuration = SignedDuration::from_secs(1);

/// One change that a watch has delivered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchedChange {
    pub revision: Revision,
    pub ends_revision: bool,
    pub is_deletion: bool,
    /// The record as etcd stored it.
    pub stored: Vec<u8>,
    /// The end of the second in which the change was received, and the member's newest revision.
    pub seen: TimestampedRevision,
    /// Whether the member sent the change as it applied it, rather than from its history.
    pub is_live: bool,
}

/// The events of a watch response cannot be decoded, or are out of order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the watch delivered an invalid event")]
pub struct InvalidWatchEvent;

/// One response of a watch without fragments, which contains only complete revisions.
#[derive(Debug, Clone, Copy)]
pub struct WatchResponse {
    /// The revision in the response's header.
    pub revision: i64,
    /// The member's revision when the watch was created.
    pub created_at_revision: i64,
    pub received_at: Timestamp,
}

impl WatchResponse {
    /// Converts events, given as `(is_deletion, encoded mvccpb.KeyValue)`. On an invalid event, the
    /// earlier ones may already have been passed to `each`.
    pub fn decode<'e>(
        &self,
        events: impl Iterator<Item = (bool, &'e [u8])>,
        each: &mut dyn FnMut(WatchedChange),
    ) -> Result<(), InvalidWatchEvent> {
        let mut previous: Option<WatchedChange> = None;
        let mut is_live = None;
        // Rounding down would let a point-in-time restore include changes made after that time.
        let end_of_second = self.received_at.checked_add(SECOND);
        let end_of_second = end_of_second.unwrap_or(self.received_at);
        for (is_deletion, encoded) in events {
            let kv = KeyValue::decode(&mut ElementValue::from_slice(encoded))
                .map_err(|_| InvalidWatchEvent)?;
            let main = kv.mod_revision;
            let key = encoded.get(kv.key.start as usize..kv.key.end as usize);
            let key = key.ok_or(InvalidWatchEvent)?;
            let sub = match previous.take() {
                Some(before) if before.revision.main > main => return Err(InvalidWatchEvent),
                Some(mut before) => {
                    before.ends_revision = before.revision.main < main;
                    let sub = if before.ends_revision {
                        0
                    } else {
                        before.revision.sub + 1
                    };
                    each(before);
                    sub
                }
                None => 0,
            };
            previous = Some(WatchedChange {
                revision: Revision { main, sub },
                ends_revision: true,
                is_deletion,
                stored: if is_deletion {
                    without_value(key, &KeyValue::default())
                } else {
                    encoded.to_vec()
                },
                seen: TimestampedRevision::new(self.revision.max(main), end_of_second),
                // A synced watcher gets one response per revision, with that revision in the header
                // (etcd: `notify` in `server/storage/mvcc/watchable_store.go`).
                is_live: *is_live
                    .get_or_insert(main == self.revision && main > self.created_at_revision),
            });
        }
        previous.into_iter().for_each(each);
        Ok(())
    }
}

impl WatchedChange {
    /// Returns the position of the log once it has this change.
    pub fn position(&self) -> LogPosition {
        if self.ends_revision {
            LogPosition::end_of(self.revision.main)
        } else {
            LogPosition::at(self.revision)
        }
    }
}

/// Decides whether the changes of a watch continue the log. The log accepts a change only if it
/// directly follows the previous one, and only after the two are known to share their history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WatchContinuityCheck {
    position: LogPosition,
    /// The last record of the log, until the watch has delivered the same record.
    unconfirmed: Option<LastRecordChecksum>,
}

/// The watch does not continue the log: etcd was restored, or changes are missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("etcd's history no longer matches the change log after revision {0}")]
pub struct Discontinuity(LogPosition);

impl WatchContinuityCheck {
    /// Creates a check for a watch that replays etcd's history from the log's last record.
    #[must_use]
    pub fn replaying(last: LastRecordChecksum, position: LogPosition) -> Self {
        WatchContinuityCheck {
            position,
            unconfirmed: Some(last),
        }
    }

    /// Creates a check for a watch that was already open when the snapshot at `revision` was taken.
    #[must_use]
    pub fn after_snapshot(revision: i64) -> Self {
        WatchContinuityCheck {
            position: LogPosition::end_of(revision),
            unconfirmed: None,
        }
    }

    /// Returns whether every change up to and including `revision` has been accepted.
    pub fn has_reached(&self, revision: i64) -> bool {
        self.unconfirmed.is_none() && self.position.last_complete_revision() >= revision
    }

    /// Returns true if `change` is new, and false if the log already has it.
    pub fn accept(&mut self, change: &WatchedChange) -> Result<bool, Discontinuity> {
        let broken = Discontinuity(self.position);
        let Revision { main, sub } = change.revision;
        if let Some(last) = self.unconfirmed {
            if (main, sub) < (last.revision, last.sub) {
                return Ok(false);
            }
            let is_same = change.position() == self.position
                && sub == last.sub
                && crc32c::crc32c(&change.stored) == last.crc32c;
            if !is_same {
                return Err(broken);
            }
            self.unconfirmed = None;
            return Ok(false);
        }
        if self.position.includes(change.revision) {
            return Ok(false);
        }
        if change.revision != self.position.next() {
            return Err(broken);
        }
        self.position = change.position();
        Ok(true)
    }
}

/// Changes from a watch that have not been written yet.
pub struct WatchBatch {
    start: IngestStart,
    batch: Batch,
    marks: Vec<TimestampedRevision>,
    was_live: bool,
    lookups: Lookups,
}

#[derive(Default)]
struct Lookups {
    /// Has an entry for every changed key, so that only its first change causes a lookup.
    previous: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    leases: BTreeMap<i64, LeaseTtl>,
    memory_bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum LeaseTtl {
    Unknown,
    Expired,
    Seconds(i64),
}

impl WatchBatch {
    #[must_use]
    pub fn new(start: IngestStart) -> Self {
        WatchBatch {
            start,
            batch: Batch::new(start.after),
            marks: start.before.into_iter().collect(),
            was_live: false,
            lookups: Lookups::default(),
        }
    }

    pub fn start(&self) -> IngestStart {
        self.start
    }

    pub fn is_empty(&self) -> bool {
        self.batch.is_empty()
    }

    /// Returns whether the batch has to be written before another change is added.
    pub fn is_full(&self) -> bool {
        self.batch.memory_bytes() + self.lookups.memory_bytes >= MAX_BATCH_BYTES
    }

    /// Returns the key whose previous record has to be passed to [`Self::push`], if any.
    #[must_use]
    pub fn needs_previous<'c>(&self, change: &'c WatchedChange) -> Option<&'c [u8]> {
        let record = LogRecord::parse(change.revision, change.is_deletion, &change.stored)?;
        let is_first = !self.lookups.previous.contains_key(record.key);
        (is_first && record.has_predecessor()).then_some(record.key)
    }

    /// Adds a change that [`WatchContinuityCheck::accept`] has accepted. Returns its lease if the TTL has to
    /// be passed to [`Self::set_lease_ttl`].
    pub fn push(
        &mut self,
        change: &WatchedChange,
        previous: Option<Vec<u8>>,
    ) -> Result<Option<i64>, IngestError> {
        let mut stored = ElementValue::from_slice(&change.stored);
        self.batch
            .push(change.revision, change.is_deletion, &mut stored)?;
        if change.ends_revision {
            self.batch.end_revision();
        }
        self.mark(change);
        let Some(record) = LogRecord::parse(change.revision, change.is_deletion, &change.stored)
        else {
            return Ok(None);
        };
        let lookups = &mut self.lookups;
        if !lookups.previous.contains_key(record.key) {
            let previous_bytes = previous.as_ref().map_or(0, Vec::len);
            lookups.memory_bytes += record.key.len() + previous_bytes + ENTRY_BYTES;
            lookups.previous.insert(record.key.to_vec(), previous);
        }
        let lease = record.key_value().lease;
        if lease == 0 || lookups.leases.contains_key(&lease) {
            return Ok(None);
        }
        lookups.leases.insert(lease, LeaseTtl::Unknown);
        Ok(Some(lease))
    }

    /// Keeps one mark at the end of each second with changes. A live change also gets one at the
    /// start of its second, so that the two marks date it to the second.
    fn mark(&mut self, change: &WatchedChange) {
        let seen = change.seen;
        // The first mark also ends the previous segment, so it must not change.
        let has_own_mark = self.marks.len() > usize::from(self.start.before.is_some());
        // Delayed changes share one mark, because their arrival time means little.
        let is_delayed = !std::mem::replace(&mut self.was_live, change.is_live) && !change.is_live;
        match self.marks.last_mut() {
            Some(last) if has_own_mark && (last.at == seen.at || is_delayed) => {
                *last = seen;
                return;
            }
            Some(last) if change.is_live && last.revision == change.revision.main - 1 => {
                let (revision, known_at) = (last.revision, last.at);
                let earlier = seen.at.checked_sub(SECOND).ok();
                let earlier = earlier.filter(|at| *at > known_at);
                self.marks
                    .extend(earlier.map(|at| TimestampedRevision { revision, at }));
            }
            _ => {}
        }
        self.marks.push(seen);
    }

    /// Supplies the TTL that a lease was granted with, or `None` if the lease no longer exists.
    pub fn set_lease_ttl(&mut self, lease: i64, ttl_s: Option<i64>) {
        let ttl = ttl_s.map_or(LeaseTtl::Expired, LeaseTtl::Seconds);
        self.lookups.leases.insert(lease, ttl);
    }

    /// Returns the leases whose TTL has not been supplied yet.
    pub fn unknown_leases(&self) -> Vec<i64> {
        let leases = self.lookups.leases.iter();
        let unknown = leases.filter(|(_, ttl)| **ttl == LeaseTtl::Unknown);
        unknown.map(|(lease, _)| *lease).collect()
    }

    /// Writes the segment. `progress` is the Raft state that the member reported together with
    /// `revision`. `index` must end exactly where the batch starts.
    pub fn write(
        mut self,
        (revision, progress): (i64, RaftProgress),
        index: &mut KeyIndex<'_>,
        options: SegmentWriteOptions<'_>,
        out: &mut dyn Write,
    ) -> Result<SegmentHeader, IngestError> {
        // Each revision takes one Raft entry. The index is exact if the batch ends at `revision`.
        let revisions = self.batch.to().main().saturating_sub(revision);
        let origin = SegmentOrigin {
            incarnation: self.start.incarnation,
            restore: self.start.restore,
            marks: self.marks,
            progress: RaftProgress {
                index: progress.index.saturating_add_signed(revisions),
                ..progress
            },
        };
        self.batch
            .write(origin, index, &mut self.lookups, options, out)
    }
}

impl BatchLookup for Lookups {
    fn record(
        &mut self,
        key: &[u8],
        revision: Revision,
    ) -> Result<Option<(LogRecordKind, Vec<u8>)>, IngestError> {
        let stored = self.previous.remove(key).flatten().filter(|stored| {
            let record = LogRecord::parse(revision, false, stored);
            record.is_some_and(|record| record.key_value().mod_revision == revision.main)
        });
        Ok(stored.map(|stored| (LogRecordKind::Put, stored)))
    }

    fn lease_ttls(&self, ids: &BTreeSet<i64>) -> Result<BTreeMap<i64, i64>, IngestError> {
        let ttl = |id: &i64| match self.leases.get(id)? {
            LeaseTtl::Seconds(ttl_s) => Some((*id, *ttl_s)),
            LeaseTtl::Unknown | LeaseTtl::Expired => None,
        };
        Ok(ids.iter().filter_map(ttl).collect())
    }
}
