//! Reads several segments as one ordered stream of records, and merges them into a new segment.

use crate::LogPosition;
use crate::record::{LogRecord, PendingRecord, has_any_prefix};
use crate::segment_header::{SegmentHeader, TimestampedRevision};
use crate::segment_reader::{Segment, SegmentError};
use crate::segment_writer::SegmentWriter;
use crate::windowed_segment_reader::{SegmentWindow, SharedBlockCache, window_bytes};
use etcd_file::mvcc::Revision;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::io::{self, Write};

/// Memory for the records of all segments that are read at once.
const BUDGET_BYTES: usize = 16 << 20;

/// An error in one of several segments.
#[derive(Debug, thiserror::Error)]
#[error("{error}")]
pub struct MultiSegmentError {
    pub index: usize,
    pub error: SegmentError,
}

pub(crate) fn in_segment(index: usize) -> impl Fn(SegmentError) -> MultiSegmentError {
    move |error| MultiSegmentError { index, error }
}

/// A cursor over several segments of one incarnation. Yields each record once, ordered by key and
/// then by revision.
pub struct MultiSegmentCursor<'s, 'f> {
    /// In the order of the segments.
    windows: Vec<SegmentWindow<'s, 'f>>,
    shared: SharedBlockCache,
    /// The next record of each segment that has one, except the segment of `current`.
    queue: BinaryHeap<Reverse<QueuedRecord>>,
    current: Option<QueuedRecord>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct QueuedRecord {
    key: Vec<u8>,
    revision: Revision,
    segment: usize,
}

impl<'s, 'f> MultiSegmentCursor<'s, 'f> {
    /// Opens a cursor over the keys with `prefix`. Uses at most 16 MiB plus one block of memory,
    /// for any number of segments.
    pub fn new(
        segments: impl Iterator<Item = &'s Segment<'f>>,
        prefix: &[u8],
    ) -> Result<Self, MultiSegmentError>
    where
        'f: 's,
    {
        Self::with_budget(segments.collect(), prefix, prefix, BUDGET_BYTES)
    }

    /// Opens a cursor over `first_key` and all later keys.
    pub(crate) fn starting_at(
        segments: &'s [Segment<'f>],
        first_key: &[u8],
    ) -> Result<Self, MultiSegmentError> {
        Self::with_budget(segments.iter().collect(), b"", first_key, BUDGET_BYTES)
    }

    fn with_budget(
        segments: Vec<&'s Segment<'f>>,
        prefix: &[u8],
        first_key: &[u8],
        budget_bytes: usize,
    ) -> Result<Self, MultiSegmentError> {
        let shared =
            SharedBlockCache::new(prefix, first_key, window_bytes(&segments, budget_bytes));
        let windows = segments.into_iter().enumerate();
        let windows = windows.map(|(index, segment)| SegmentWindow::new(segment, index, &shared));
        let mut merged = MultiSegmentCursor {
            windows: windows.collect(),
            shared,
            queue: BinaryHeap::new(),
            current: None,
        };
        for segment in 0..merged.windows.len() {
            merged.advance(segment, Vec::new())?;
        }
        Ok(merged)
    }

    /// Queues the next record of a segment. `key` is a buffer to reuse.
    fn advance(&mut self, segment: usize, mut key: Vec<u8>) -> Result<(), MultiSegmentError> {
        let Some(window) = self.windows.get_mut(segment) else {
            return Ok(());
        };
        let failed = in_segment(segment);
        window.advance(&mut self.shared).map_err(&failed)?;
        if let Some(record) = window.current(&mut self.shared).map_err(&failed)? {
            let (next_key, revision) = record.sort_key();
            next_key.clone_into(&mut key);
            self.queue.push(Reverse(QueuedRecord {
                key,
                revision,
                segment,
            }));
        }
        Ok(())
    }

    /// Returns the next record and the index of the newest segment that has it.
    // Not an iterator: the record is in a block that the next call may replace.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> Result<Option<(LogRecord<'_>, usize)>, MultiSegmentError> {
        loop {
            if let Some(QueuedRecord { segment, key, .. }) = self.current.take() {
                self.advance(segment, key)?;
            }
            self.current = self.queue.pop().map(|Reverse(next)| next);
            let pair = self.current.as_ref().zip(self.queue.peek());
            let is_in_newer = pair.is_some_and(|(current, Reverse(next))| {
                current.revision == next.revision && current.key == next.key
            });
            if !is_in_newer {
                break;
            }
        }
        let Some(segment) = self.current.as_ref().map(|current| current.segment) else {
            return Ok(None);
        };
        let Some(window) = self.windows.get(segment) else {
            return Ok(None);
        };
        let record = window.current(&mut self.shared);
        Ok(record
            .map_err(in_segment(segment))?
            .map(|record| (record, segment)))
    }
}

#[derive(Debug, thiserror::Error)]
pub enum MergeError {
    #[error(transparent)]
    Segment(#[from] MultiSegmentError),
    #[error(transparent)]
    Write(#[from] io::Error),
    /// There is a gap between the segments, or there are no segments.
    #[error("the segments are not contiguous")]
    NotContiguous,
}

/// Merges contiguous segments into one, omitting keys with a prefix in `omitted`.
pub fn merge(
    segments: &[Segment<'_>],
    omitted: &[&str],
    level: i32,
    out: &mut dyn Write,
) -> Result<SegmentHeader, MergeError> {
    let header = merged_header(segments).ok_or(MergeError::NotContiguous)?;
    write_merged(segments, header, None, omitted, level, out)
}

/// Like [`merge`], but the result has only the changes that follow `after`, and belongs to the
/// incarnation with the given number. Each log numbers its incarnations independently.
pub fn merge_tail(
    segments: &[Segment<'_>],
    (incarnation, after): (u64, LogPosition),
    omitted: &[&str],
    level: i32,
    out: &mut dyn Write,
) -> Result<SegmentHeader, MergeError> {
    let mut header = merged_header(segments).ok_or(MergeError::NotContiguous)?;
    let name = header
        .name()
        .filter(|name| (name.after..name.to).contains(&after));
    if name.ok_or(MergeError::NotContiguous)?.after < after {
        let revisions = header.marks.iter().map(|mark| mark.revision);
        let first = revisions.filter(|revision| *revision <= after.main()).max();
        header.marks.retain(|mark| Some(mark.revision) >= first);
        header.after = after.to_string();
    }
    header.incarnation = incarnation;
    write_merged(segments, header, Some(after), omitted, level, out)
}

fn write_merged(
    segments: &[Segment<'_>],
    mut header: SegmentHeader,
    after: Option<LogPosition>,
    omitted: &[&str],
    level: i32,
    out: &mut dyn Write,
) -> Result<SegmentHeader, MergeError> {
    for prefix in omitted {
        if !header.left_out.iter().any(|known| known == prefix) {
            header.left_out.push((*prefix).to_string());
        }
    }

    let mut writer = SegmentWriter::new(out, level)?;
    let mut merged = MultiSegmentCursor::new(segments.iter(), b"")?;
    // A segment also holds the record that each key's first change replaced.
    let mut replaced: Option<PendingRecord> = None;
    while let Some((record, _)) = merged.next()? {
        if has_any_prefix(record.key, omitted) {
            continue;
        }
        if after.is_some_and(|after| after.includes(record.revision)) {
            replaced = Some(PendingRecord::new(&record));
            continue;
        }
        if let Some(replaced) = replaced
            .take()
            .filter(|old| old.key == record.key && record.has_predecessor())
        {
            writer.push(&replaced.record())?;
        }
        writer.push(&record)?;
    }
    let used = writer.leases();
    header.leases.retain(|lease, _| used.contains(lease));
    writer.finish(&mut header)?;
    Ok(header)
}

/// Combines the headers. Returns `None` if the segments are not contiguous.
fn merged_header(segments: &[Segment<'_>]) -> Option<SegmentHeader> {
    let headers = || segments.iter().map(Segment::head);
    let contiguous = headers().zip(headers().skip(1)).all(|(prev, next)| {
        let names = prev.name().zip(next.name());
        names.is_some_and(|(prev, next)| prev.is_followed_by(&next))
    });
    let first = headers().next().filter(|_| contiguous)?;
    let last = headers().next_back()?;
    let mut marks: Vec<TimestampedRevision> = headers()
        .flat_map(|header| header.marks.iter().copied())
        .collect();
    marks.sort_by_key(|mark| mark.revision);
    marks.dedup();
    let omitted: BTreeSet<_> = headers().flat_map(|header| &header.left_out).collect();
    let mut leases = BTreeMap::new();
    leases.extend(headers().flat_map(|header| &header.leases));
    Some(SegmentHeader {
        after: first.after.clone(),
        marks,
        without_base: headers().map(|header| header.without_base).sum(),
        left_out: omitted.into_iter().cloned().collect(),
        leases,
        ..last.clone()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::segment_header::{LastRecordChecksum, RaftProgress, VERSION};
    use proptest::prelude::*;
    use test_support::etcd_content::key_value;

    type Records = BTreeMap<(String, i64), usize>;

    /// Builds a segment with values of the given lengths.
    fn segment(records: &Records) -> Segment<'static> {
        let mut file = Vec::new();
        let mut writer = SegmentWriter::new(&mut file, 1).unwrap();
        for ((key, main), bytes) in records {
            let stored = key_value(key.as_bytes(), 1, *main, *main, &vec![7; *bytes], 0);
            let revision = Revision {
                main: *main,
                sub: 0,
            };
            writer
                .push(&LogRecord::parse(revision, false, &stored).unwrap())
                .unwrap();
        }
        let mut header = SegmentHeader {
            version: VERSION,
            incarnation: 1,
            cluster_id: "7".into(),
            after: "0".into(),
            to: "9".into(),
            marks: vec![TimestampedRevision::new(9, jiff::Timestamp::UNIX_EPOCH)],
            last: LastRecordChecksum {
                revision: 9,
                sub: 0,
                crc32c: 0,
            },
            progress: RaftProgress::default(),
            records: 0,
            without_base: 0,
            restore: None,
            left_out: Vec::new(),
            leases: BTreeMap::new(),
        };
        writer.finish(&mut header).unwrap();
        Segment::open(&header.name().unwrap(), Box::new(file)).unwrap()
    }

    fn records() -> impl Strategy<Value = Records> {
        let bytes = prop_oneof![8 => 0..50usize, 1 => Just(300_000)];
        prop::collection::btree_map(("[abc]{1,3}", 1..4i64), bytes, 0..40)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn a_tail_has_the_later_changes_and_what_they_replaced(all in records(), after in 0..4i64) {
            let (mut file, start) = (Vec::new(), (5, LogPosition::end_of(after)));
            let header = merge_tail(&[segment(&all)], start, &[], 1, &mut file).unwrap();
            let name = header.name().unwrap();
            prop_assert_eq!((name.incarnation.number, name.after), start);
            let tail = Segment::open(&name, Box::new(file)).unwrap();
            let mut actual = tail.records(b"").unwrap();
            let mut all = all.into_keys().peekable();
            while let Some((key, main)) = all.next() {
                if main > after || all.peek().is_some_and(|next| next.0 == key && next.1 > after) {
                    let record = actual.current().unwrap();
                    prop_assert_eq!((record.key, record.revision.main), (key.as_bytes(), main));
                    actual.advance().unwrap();
                }
            }
            prop_assert!(actual.current().is_none());
        }

        #[test]
        fn each_record_comes_once_in_order_with_any_budget(
            all in prop::collection::vec(records(), 0..5),
            prefix in "[abc]{0,2}",
            budget_bytes in prop_oneof![0..2000usize, Just(1 << 20), Just(BUDGET_BYTES)],
        ) {
            let mut wanted = BTreeMap::new();
            for (index, records) in all.iter().enumerate() {
                let selected = records.iter().filter(|((key, _), _)| key.starts_with(&prefix));
                wanted.extend(selected.map(|(order, bytes)| (order.clone(), (*bytes, index))));
            }
            let segments: Vec<_> = all.iter().map(segment).collect();
            let segments = segments.iter().collect();
            let key = prefix.as_bytes();
            let mut merged = MultiSegmentCursor::with_budget(segments, key, key, budget_bytes).unwrap();
            let mut found = Vec::new();
            while let Some((record, index)) = merged.next().unwrap() {
                let key = String::from_utf8(record.key.to_vec()).unwrap();
                found.push(((key, record.revision.main), (record.value().unwrap().len(), index)));
            }
            prop_assert_eq!(found, Vec::from_iter(wanted));
        }
    }
}
