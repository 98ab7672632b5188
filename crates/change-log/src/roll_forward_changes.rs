//! Collects the logged changes that roll a database forward to a later revision, in commit order.
//!
//! Usually only the newest change of each key keeps its value. The others are needed to check
//! that no change is missing.

use crate::record::{LogRecord, LogRecordKind, PendingRecord, has_any_prefix, without_value};
use crate::segment_merge::{MultiSegmentCursor, MultiSegmentError, in_segment};
use crate::segment_name::covered_until;
use crate::source_database::{IngestError, SourceDatabase};
use crate::{LogHistory, LogPosition};
use etcd_file::external_sort::{ExternalSorter, SortedRecords};
use etcd_file::finding::printable;
use etcd_file::mvcc::{Revision, RevisionKey};
use etcd_file::roll_forward::LaterChanges;
use etcd_file::{ProgressCallback, ScratchFileFactory};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// This many matching records show that the log and the database are from the same incarnation.
const RECORDS_TO_COMPARE: usize = 1000;
/// How many segments are read at once. Each needs a block in memory. A change that is superseded
/// only in a later group keeps its value.
const MAX_MERGED: usize = 24;
/// The revision of an empty etcd (etcd: `server/storage/mvcc/kvstore.go`, `NewStore`).
const FIRST_REVISION: i64 = 1;
/// More leases than a database that is rolled forward can have.
const MAX_LEASES: usize = 1 << 19;

#[derive(Debug, thiserror::Error)]
pub enum RollForwardError {
    #[error("cannot use the change log: {0}")]
    Segment(#[from] MultiSegmentError),
    #[error(transparent)]
    Database(#[from] IngestError),
    #[error("cannot read or write a temporary file: {0}")]
    Scratch(#[from] io::Error),
    #[error("changes after revision {after} are missing from the change log")]
    Missing { after: i64 },
    #[error(
        "the change log does not match this backup. Either they come from different clusters, or \
         one of them is from before etcd was reset or restored"
    )]
    OtherIncarnation,
    #[error(
        "the value of key {key} at revision {revision} is larger than 8 MiB and was not \
         recorded in the change log; choose an earlier recovery point"
    )]
    NoValue { key: String, revision: i64 },
    #[error(
        "too many leases (more than {MAX_LEASES}) have been granted since the backup; choose \
         an earlier recovery point"
    )]
    TooManyLeases,
    #[error("stopped")]
    Stopped,
}

/// The changes that roll a database forward, ordered by revision.
pub struct RollForwardChanges {
    sorted: SortedRecords,
    start: Revision,
    after: Revision,
    to: i64,
    leases: BTreeSet<i64>,
    omitted: Vec<String>,
}

/// Returns whether the database has the record, or `None` if it may have been compacted.
fn database_has_record(
    database: &SourceDatabase<'_>,
    record: &LogRecord<'_>,
) -> Result<Option<bool>, IngestError> {
    let Some(mut records) = database.records()? else {
        return Ok(Some(false));
    };
    Ok(match database.record(&mut records, record.revision)? {
        Some((_, stored)) => Some(stored == record.stored),
        None if record.kind == LogRecordKind::Deletion => None,
        None => Some(false),
    })
}

impl LogHistory<'_> {
    /// Returns whether a database is an earlier state of this log's incarnation. The records that
    /// were logged up to the database's revision must match it.
    pub fn continues(&self, database: &SourceDatabase<'_>) -> Result<bool, RollForwardError> {
        let revision = database.revision()?;
        let end = LogPosition::end_of(revision);
        let mut compared = 0;
        // The segment in which the database ends, and the one after it.
        let mut adjacent = self
            .named_segments()
            .filter(|(name, _)| name.to >= end && name.after <= end);
        // Every cluster starts empty, so there is nothing to compare.
        if revision == FIRST_REVISION {
            return Ok(adjacent.next().is_some());
        }
        for (name, segment) in adjacent {
            if database.is_across_restore(segment.head()) {
                return Ok(false);
            }
            if name.to == end {
                if !database.continues(segment.head())? {
                    return Ok(false);
                }
                compared += 1;
            }
            let mut records = segment.records(b"").map_err(in_segment(0))?;
            let mut newest: Option<PendingRecord> = None;
            while compared < RECORDS_TO_COMPARE {
                let next = records.current();
                let next = next.map(|record| (record, record.revision.main <= revision));
                let is_replaced = |pending: &PendingRecord| {
                    next.is_some_and(|(next, is_before)| is_before && next.key == pending.key)
                };
                if let Some(pending) = newest.take_if(|pending| !is_replaced(pending)) {
                    match database_has_record(database, &pending.record())? {
                        Some(true) => compared += 1,
                        Some(false) => return Ok(false),
                        None => {}
                    }
                }
                let Some((record, is_before)) = next else {
                    break;
                };
                newest = is_before.then(|| PendingRecord::new(&record));
                records.advance().map_err(in_segment(0))?;
            }
        }
        Ok(compared > 0)
    }

    /// Returns the revision of a logged change that is missing from the database or differs in it.
    pub fn find_contradiction(
        &self,
        database: &SourceDatabase<'_>,
    ) -> Result<Option<i64>, RollForwardError> {
        let (compacted, revision) = (database.compacted(), database.revision()?);
        let Some(mut stored) = database.records()? else {
            return Ok(None);
        };
        for (_, segment) in self.named_segments() {
            let mut records = segment.records(b"").map_err(in_segment(0))?;
            while let Some(record) = records.current() {
                let is_consistent = match database.record(&mut stored, record.revision)? {
                    Some((_, actual)) => actual == record.stored,
                    None => compacted.includes(record.revision) || record.revision.main > revision,
                };
                if !is_consistent {
                    return Ok(Some(record.revision.main));
                }
                records.advance().map_err(in_segment(0))?;
            }
        }
        Ok(None)
    }

    /// Returns the changes after the database's revision, up to and including `to`.
    pub fn changes_up_to(
        &self,
        database: &SourceDatabase<'_>,
        to: i64,
        scratch: &dyn ScratchFileFactory,
        progress: ProgressCallback<'_>,
    ) -> Result<RollForwardChanges, RollForwardError> {
        let after = database.revision()?;
        let known = covered_until(self.segments(), after);
        if known < to {
            return Err(RollForwardError::Missing { after: known });
        }
        if !self.continues(database)? {
            return Err(RollForwardError::OtherIncarnation);
        }
        let (start, end) = (LogPosition::end_of(after), LogPosition::end_of(to));
        let between = self
            .named_segments()
            .filter(|(name, _)| name.to > start && name.after < end);
        let between: Vec<_> = between.collect();
        // Keys that any one segment omits cannot be rolled forward.
        let omitted = self.omitted_prefixes(after, to);

        let mut changes = ChangeSorter {
            sorter: ExternalSorter::keep_all(scratch),
            leases: BTreeSet::new(),
        };
        for group in between.chunks(MAX_MERGED) {
            let (Some((first, _)), Some((last, _))) = (group.first(), group.last()) else {
                continue;
            };
            let (start, end) = (start.max(first.after), end.min(last.to));
            let mut merged =
                MultiSegmentCursor::new(group.iter().map(|(_, segment)| *segment), b"")?;
            let mut pending: Option<PendingRecord> = None;
            while let Some((record, _)) = merged.next()? {
                if progress(record.stored.len() as u64).is_break() {
                    return Err(RollForwardError::Stopped);
                }
                // Segments also hold the records that their changes replaced.
                let is_change = !start.includes(record.revision) && end.includes(record.revision);
                if !is_change || has_any_prefix(record.key, &omitted) {
                    continue;
                }
                if let Some(before) = pending.replace(PendingRecord::new(&record)) {
                    changes.add(&before.record(), before.key == record.key)?;
                }
            }
            if let Some(last) = pending {
                changes.add(&last.record(), false)?;
            }
        }
        Ok(RollForwardChanges {
            sorted: changes.sorter.finish()?,
            start: start.revision(),
            after: start.revision(),
            to,
            leases: changes.leases,
            omitted: omitted.into_iter().map(String::from).collect(),
        })
    }

    /// Returns the TTLs in seconds by lease ID, omitting leases that had expired when they were
    /// logged.
    pub fn lease_ttls(
        &self,
        leases: &BTreeSet<i64>,
    ) -> Result<BTreeMap<i64, i64>, MultiSegmentError> {
        let mut ttls = BTreeMap::new();
        for (index, (_, segment)) in self.named_segments().enumerate() {
            if ttls.len() == leases.len() {
                break;
            }
            let known = segment.read_leases();
            for (lease, ttl_s) in known.map_err(in_segment(index))? {
                if leases.contains(&lease) {
                    ttls.entry(lease).or_insert(ttl_s);
                }
            }
        }
        Ok(ttls)
    }
}

struct ChangeSorter<'s> {
    sorter: ExternalSorter<'s>,
    /// The leases of keys that exist at the target revision.
    leases: BTreeSet<i64>,
}

impl ChangeSorter<'_> {
    fn add(&mut self, record: &LogRecord<'_>, is_replaced: bool) -> Result<(), RollForwardError> {
        let kv = record.key_value();
        let key = RevisionKey {
            revision: record.revision,
            tombstone: record.kind == LogRecordKind::Deletion,
        };
        match record.kind {
            LogRecordKind::Deletion => {}
            _ if is_replaced => {
                let stored = without_value(record.key, &kv);
                return Ok(self.sorter.push(&key.to_bytes(), &stored)?);
            }
            LogRecordKind::PutWithoutValue => {
                return Err(RollForwardError::NoValue {
                    key: printable(record.key),
                    revision: record.revision.main,
                });
            }
            LogRecordKind::Put if kv.lease != 0 => {
                self.leases.insert(kv.lease);
                if self.leases.len() > MAX_LEASES {
                    return Err(RollForwardError::TooManyLeases);
                }
            }
            LogRecordKind::Put => {}
        }
        Ok(self.sorter.push(&key.to_bytes(), record.stored)?)
    }
}

impl RollForwardChanges {
    /// Returns the next change as etcd stored it. Fails if a change is missing.
    // Not an iterator: the record is in a buffer that the next call replaces.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> Result<Option<(RevisionKey, &[u8])>, RollForwardError> {
        let missing = RollForwardError::Missing {
            after: self.after.main,
        };
        let is_complete = self.omitted.is_empty();
        let Some((key, stored)) = self.sorted.next()? else {
            return if is_complete && self.after.main < self.to {
                Err(missing)
            } else {
                Ok(None)
            };
        };
        let key = RevisionKey::parse(key).map_err(io::Error::other)?;
        // Revisions are consecutive, as only writes consume one, and sub-revisions start at 0.
        let follows = LogPosition::at(self.after).next() == key.revision
            || key.revision.sub == 0 && self.after.main.checked_add(1) == Some(key.revision.main);
        if is_complete && !follows {
            return Err(missing);
        }
        self.after = key.revision;
        Ok(Some((key, stored)))
    }

    /// Returns the leases of the changed keys that exist at the target revision.
    pub fn leases(&self) -> &BTreeSet<i64> {
        &self.leases
    }

    /// Returns the key prefixes that the log omits. These keys keep their state from the database.
    pub fn omitted_prefixes(&self) -> &[String] {
        &self.omitted
    }
}

impl LaterChanges for RollForwardChanges {
    fn rewind(&mut self) -> io::Result<()> {
        self.after = self.start;
        self.sorted.rewind()
    }

    fn next_change(&mut self) -> io::Result<Option<(RevisionKey, &[u8])>> {
        self.next().map_err(io::Error::other)
    }
}
