//! Stores the marks of a history, delta-encoded. A busy cluster has one per second, or 604,800 a
//! week. Each takes about 3 bytes here instead of 24.

use crate::TimestampedRevision;
use etcd_file::protobuf_wire::{varint, write_varint};
use jiff::{SignedDuration, Timestamp};
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A lookup decodes at most this many marks.
const CHUNK_MARKS: usize = 32;

/// The two marks that bracket a revision or a point in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RevisionTimeBounds {
    /// The last mark before it.
    pub after: Option<TimestampedRevision>,
    /// The first mark at or after it.
    pub until: Option<TimestampedRevision>,
}

impl RevisionTimeBounds {
    /// Returns the second in which the change was made, if the marks are as close as those of a
    /// watch.
    pub fn second(&self) -> Option<Timestamp> {
        let (after, until) = self.after.zip(self.until)?;
        let start = until.at.checked_sub(SignedDuration::from_secs(1)).ok()?;
        (start..=until.at).contains(&after.at).then_some(start)
    }
}

/// Distinct marks in ascending order.
#[derive(Default)]
pub(crate) struct Marks {
    chunks: Vec<Chunk>,
    /// For each mark but the first of its chunk, the difference from the previous one.
    deltas: Vec<u8>,
}

struct Chunk {
    first: TimestampedRevision,
    /// The earliest time in this chunk and all later ones. Unlike the times themselves, these are
    /// in order.
    earliest: Timestamp,
    /// Offset in `deltas`.
    start: usize,
}

impl Marks {
    pub(crate) fn new(mut marks: Vec<TimestampedRevision>) -> Self {
        marks.sort_unstable();
        Self::from_sorted(marks.into_iter())
    }

    pub(crate) fn union(all: &[Marks]) -> Self {
        let mut sources: Vec<_> = all.iter().map(|marks| marks.iter_from(0)).collect();
        let firsts = sources.iter_mut().enumerate();
        let mut heap: BinaryHeap<_> = firsts
            .filter_map(|(index, source)| Some(Reverse((source.next()?, index))))
            .collect();
        Self::from_sorted(std::iter::from_fn(|| {
            let Reverse((mark, index)) = heap.pop()?;
            let next = sources.get_mut(index).and_then(Iterator::next);
            heap.extend(next.map(|next| Reverse((next, index))));
            Some(mark)
        }))
    }

    fn from_sorted(sorted: impl Iterator<Item = TimestampedRevision>) -> Self {
        let mut marks = Marks::default();
        let (mut previous, mut count) = (None, 0usize);
        for mark in sorted {
            match previous.replace(mark) {
                Some(previous) if previous == mark => continue,
                Some(previous) if !count.is_multiple_of(CHUNK_MARKS) => {
                    encode(previous, mark, &mut marks.deltas);
                }
                _ => marks.chunks.push(Chunk {
                    first: mark,
                    earliest: mark.at,
                    start: marks.deltas.len(),
                }),
            }
            if let Some(chunk) = marks.chunks.last_mut() {
                chunk.earliest = chunk.earliest.min(mark.at);
            }
            count += 1;
        }
        let mut earliest = Timestamp::MAX;
        for chunk in marks.chunks.iter_mut().rev() {
            earliest = earliest.min(chunk.earliest);
            chunk.earliest = earliest;
        }
        marks.chunks.shrink_to_fit();
        marks.deltas.shrink_to_fit();
        marks
    }

    fn iter_from(&self, chunk: usize) -> impl Iterator<Item = TimestampedRevision> {
        let chunks = self.chunks.get(chunk..).unwrap_or_default();
        chunks.iter().enumerate().flat_map(move |(index, chunk)| {
            let next = chunks.get(index + 1);
            let end = next.map_or(self.deltas.len(), |next| next.start);
            let deltas = self.deltas.get(chunk.start..end).unwrap_or_default();
            let first = Some((chunk.first, deltas));
            std::iter::successors(first, |(mark, rest)| decode(*mark, rest)).map(|(mark, _)| mark)
        })
    }

    /// Returns the last mark below a revision, and the mark after it.
    pub(crate) fn around_revision(&self, revision: i64) -> RevisionTimeBounds {
        let is_below = |chunk: &Chunk| chunk.first.revision < revision;
        let chunk = self.chunks.partition_point(is_below).saturating_sub(1);
        let (mut after, mut until) = (None, None);
        for mark in self.iter_from(chunk) {
            if mark.revision >= revision {
                until = Some(mark);
                break;
            }
            after = Some(mark);
        }
        RevisionTimeBounds { after, until }
    }

    /// Returns the last mark at or before a time, and the mark after it. Times are not ordered,
    /// because a clock can be set back.
    pub(crate) fn around_time(&self, time: Timestamp) -> RevisionTimeBounds {
        let (mut after, mut until) = (None, None);
        let chunks = self.chunks.partition_point(|chunk| chunk.earliest <= time);
        let marks = self.iter_from(chunks.saturating_sub(1));
        for mark in marks.take(CHUNK_MARKS + 1) {
            if mark.at <= time {
                (after, until) = (Some(mark), None);
            } else {
                until = until.or(Some(mark));
            }
        }
        RevisionTimeBounds { after, until }
    }
}

/// Negative differences wrap around. They are rare, and take ten bytes.
fn encode(previous: TimestampedRevision, mark: TimestampedRevision, out: &mut Vec<u8>) {
    for number in [
        mark.revision.wrapping_sub(previous.revision),
        mark.at.as_second().wrapping_sub(previous.at.as_second()),
        mark.at.subsec_nanosecond().into(),
    ] {
        write_varint(out, number.cast_unsigned());
    }
}

fn decode(previous: TimestampedRevision, bytes: &[u8]) -> Option<(TimestampedRevision, &[u8])> {
    let (revisions, rest) = varint(bytes)?;
    let (seconds, rest) = varint(rest)?;
    let (nanosecond, rest) = varint(rest)?;
    let second = previous.at.as_second().wrapping_add(seconds.cast_signed());
    let mark = TimestampedRevision {
        revision: previous.revision.wrapping_add(revisions.cast_signed()),
        at: Timestamp::new(second, nanosecond.cast_signed().try_into().ok()?).ok()?,
    };
    Some((mark, rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn mark() -> impl Strategy<Value = TimestampedRevision> {
        let revision = prop_oneof![20 => 0..200i64, 1 => any::<i64>()];
        (revision, -5..200i64, 0..2i32).prop_map(|(revision, second, nanosecond)| {
            TimestampedRevision {
                revision,
                at: Timestamp::new(second, nanosecond).unwrap(),
            }
        })
    }

    proptest! {
        #[test]
        fn lookups_agree_with_a_sorted_list(
            parts in prop::collection::vec(prop::collection::vec(mark(), 0..80), 0..4),
            wanted in mark(),
        ) {
            let mut all = parts.concat();
            all.sort();
            all.dedup();
            let marks = Marks::union(&parts.into_iter().map(Marks::new).collect::<Vec<_>>());
            prop_assert_eq!(marks.iter_from(0).collect::<Vec<_>>(), &all[..]);
            let around = |next: usize| RevisionTimeBounds {
                after: all[..next].last().copied(),
                until: all.get(next).copied(),
            };
            let next = all.partition_point(|mark| mark.revision < wanted.revision);
            prop_assert_eq!(marks.around_revision(wanted.revision), around(next));
            let last = all.iter().rposition(|mark| mark.at <= wanted.at);
            prop_assert_eq!(marks.around_time(wanted.at), around(last.map_or(0, |last| last + 1)));
        }
    }
}
