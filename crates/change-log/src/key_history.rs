//! Queries the log for the versions and deletions of keys, and for their state at a revision.

use crate::record::{LogRecord, LogRecordKind, PendingRecord, has_any_prefix};
use crate::revision_time_index::{Marks, RevisionTimeBounds};
use crate::segment_merge::{MultiSegmentCursor, MultiSegmentError, in_segment};
use crate::{LogPosition, Segment, SegmentName};
use etcd_file::mvcc::Revision;
use jiff::Timestamp;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyVersion<'r> {
    pub record: LogRecord<'r>,
    /// The version is valid until the next one, or at most until this position, where coverage
    /// ends.
    pub known_until: LogPosition,
}

/// The state of a key at a revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LoggedKeyState {
    /// The key had a value. `stored` is etcd's record, or `None` if it was too large for the log.
    Exists {
        revision: i64,
        stored: Option<Vec<u8>>,
    },
    /// The key was deleted at this revision.
    Deleted { revision: i64 },
    /// The key was created later.
    NotCreated,
    /// The key is unchanged up to the end of the log, so any backup in that range has its state.
    NotChanged,
    /// The key may have changed during a gap in the log.
    Unknown,
}

/// The log of one incarnation of a cluster.
pub struct LogHistory<'f> {
    names: Vec<SegmentName>,
    /// The segments, with trimmed headers.
    segments: Vec<Segment<'f>>,
    /// For each segment, the index of the last one that follows it without a gap and omits the same
    /// keys.
    run_ends: Vec<usize>,
    marks: Marks,
}

impl<'f> LogHistory<'f> {
    /// Combines the segments of one incarnation. Missing segments count as gaps.
    ///
    /// A header can be large, so the iterator should open each segment lazily.
    #[must_use]
    pub fn new(segments: impl IntoIterator<Item = Segment<'f>>) -> Self {
        let mut marks = Vec::new();
        let named = segments.into_iter().filter_map(|mut segment| {
            let name = segment.head().name()?;
            marks.push(Marks::new(segment.trim_head()));
            Some((name, segment))
        });
        let mut named: Vec<_> = named.collect();
        named.sort_by_key(|(name, _)| name.sort_key());
        let mut run_ends = Vec::new();
        for run in named.chunk_by(|(name, prev), (next_name, next)| {
            name.is_followed_by(next_name) && prev.head().left_out == next.head().left_out
        }) {
            let end = run_ends.len() + run.len();
            run_ends.resize(end, end - 1);
        }
        let (names, segments) = named.into_iter().unzip();
        LogHistory {
            names,
            segments,
            run_ends,
            marks: Marks::union(&marks),
        }
    }

    /// Returns the segment names in order. There may be gaps between them.
    pub fn segments(&self) -> &[SegmentName] {
        &self.names
    }

    pub(crate) fn named_segments(&self) -> impl Iterator<Item = (&SegmentName, &Segment<'f>)> {
        self.names.iter().zip(&self.segments)
    }

    /// Calls `each` with the versions, including deletions, of all keys with `prefix`, ordered by
    /// key and revision. For each key, these are the newest version at or before `after` and all
    /// later ones up to and including `to`.
    pub fn for_each_version(
        &self,
        prefix: &[u8],
        after: i64,
        to: i64,
        each: &mut dyn FnMut(KeyVersion<'_>) -> ControlFlow<()>,
    ) -> Result<(), MultiSegmentError> {
        let mut merged = MultiSegmentCursor::new(self.segments.iter(), prefix)?;
        let mut emit = |record: LogRecord<'_>, segment| {
            let known_until = self.known_until(record.key, segment);
            each(KeyVersion {
                record,
                known_until,
            })
        };
        let mut before: Option<(PendingRecord, usize)> = None;
        while let Some((record, segment)) = merged.next()? {
            let main = record.revision.main;
            let is_newer = main > after;
            let newest = before.take_if(|(pending, _)| is_newer || pending.key != record.key);
            if newest.is_some_and(|(pending, segment)| emit(pending.record(), segment).is_break()) {
                return Ok(());
            }
            if !is_newer {
                before = Some((PendingRecord::new(&record), segment));
            } else if main <= to && emit(record, segment).is_break() {
                return Ok(());
            }
        }
        if let Some((pending, segment)) = before {
            let _ = emit(pending.record(), segment);
        }
        Ok(())
    }

    /// Returns the records of `first_key` and all later keys, ordered by key and revision.
    pub fn records_from(
        &self,
        first_key: &[u8],
    ) -> Result<MultiSegmentCursor<'_, 'f>, MultiSegmentError> {
        MultiSegmentCursor::starting_at(&self.segments, first_key)
    }

    /// Returns the state of a key at a revision.
    pub fn state(&self, key: &[u8], revision: i64) -> Result<LoggedKeyState, MultiSegmentError> {
        let mut found = None;
        self.for_each_state(key, revision, &mut |logged_key, state| {
            // If the key is in the log, it is the first one with this prefix.
            found = (logged_key == key).then_some(state);
            ControlFlow::Break(())
        })?;
        let to = self.names.last().map_or(0, |name| name.to.main());
        Ok(found.unwrap_or(if self.is_complete(key, revision, to) {
            LoggedKeyState::NotChanged
        } else {
            LoggedKeyState::Unknown
        }))
    }

    /// Calls `each` with the state at `revision` of every logged key with `prefix`, in key order.
    pub fn for_each_state(
        &self,
        prefix: &[u8],
        revision: i64,
        each: &mut dyn FnMut(&[u8], LoggedKeyState) -> ControlFlow<()>,
    ) -> Result<(), MultiSegmentError> {
        let mut last: Option<Vec<u8>> = None;
        self.for_each_version(prefix, revision, i64::MAX, &mut |version| {
            let key = version.record.key;
            // The first version decides: the newest one up to the revision, or the first one after it.
            if last.as_deref() == Some(key) {
                return ControlFlow::Continue(());
            }
            last = Some(key.to_vec());
            each(key, self.state_from_version(&version, revision))
        })
    }

    /// Derives a key's state from its first relevant version.
    fn state_from_version(&self, version: &KeyVersion<'_>, revision: i64) -> LoggedKeyState {
        let record = version.record;
        let main = record.revision.main;
        if main > revision {
            // A version that creates the key shows that it did not exist before.
            let creates = record.kind != LogRecordKind::Deletion && record.key_value().version == 1;
            let is_known = creates && self.is_complete(record.key, revision, main);
            return if is_known {
                LoggedKeyState::NotCreated
            } else {
                LoggedKeyState::Unknown
            };
        }
        if version.known_until.main() < revision {
            LoggedKeyState::Unknown
        } else if record.kind == LogRecordKind::Deletion {
            LoggedKeyState::Deleted { revision: main }
        } else {
            LoggedKeyState::Exists {
                revision: main,
                stored: record.value().map(|_| record.stored.to_vec()),
            }
        }
    }

    fn omits_key(&self, segment: usize, key: &[u8]) -> bool {
        let segment = self.segments.get(segment);
        segment.is_some_and(|segment| has_any_prefix(key, &segment.head().left_out))
    }

    /// Returns the position up to which every change of `key` is logged, starting from `segment`.
    fn known_until(&self, key: &[u8], segment: usize) -> LogPosition {
        let mut last = segment;
        while let Some([current, next]) = self.names.get(last..last + 2)
            && current.is_followed_by(next)
            && !self.omits_key(last + 1, key)
            && let Some(end) = self.run_ends.get(last + 1)
        {
            last = *end;
        }
        let last = self.names.get(last);
        last.map_or(LogPosition::end_of(0), |name| name.to)
    }

    /// Returns whether the log has every change of a key between two revisions.
    fn is_complete(&self, key: &[u8], after: i64, to: i64) -> bool {
        let after = LogPosition::end_of(after);
        let first = self.names.iter().position(|name| name.to >= after);
        first.is_some_and(|first| {
            let segment = self.names.get(first);
            segment.is_some_and(|name| name.after <= after)
                && !self.omits_key(first, key)
                && self.known_until(key, first).main() >= to
        })
    }

    /// Returns the key prefixes that the log omits between two revisions.
    #[must_use]
    pub fn omitted_prefixes(&self, after: i64, to: i64) -> BTreeSet<&str> {
        let (after, to) = (LogPosition::end_of(after), LogPosition::end_of(to));
        let between = self
            .named_segments()
            .filter(|(name, _)| name.to > after && name.after < to);
        let prefixes = between.flat_map(|(_, segment)| &segment.head().left_out);
        prefixes.map(String::as_str).collect()
    }

    /// Returns the CRC-32C of a revision's first record, if it is logged. Two incarnations with the
    /// same checksum had the same state at that revision.
    pub fn first_record_checksum(&self, revision: i64) -> Result<Option<u32>, MultiSegmentError> {
        let target = Revision::first_of(revision);
        for (index, (name, segment)) in self.named_segments().enumerate() {
            if name.after.includes(target) || !name.to.includes(target) {
                continue;
            }
            let mut records = segment.records(b"").map_err(in_segment(index))?;
            while let Some(record) = records.current() {
                if record.revision == target {
                    return Ok(Some(crc32c::crc32c(record.stored)));
                }
                records.advance().map_err(in_segment(index))?;
            }
        }
        Ok(None)
    }

    /// Returns the marks between which a revision was created.
    #[must_use]
    pub fn marks_around_revision(&self, revision: i64) -> RevisionTimeBounds {
        self.marks.around_revision(revision)
    }

    /// Returns the marks around a time. If the clock was set back, the later occurrence is used.
    #[must_use]
    pub fn marks_around_time(&self, time: Timestamp) -> RevisionTimeBounds {
        self.marks.around_time(time)
    }
}
