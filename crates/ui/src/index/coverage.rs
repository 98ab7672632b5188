//! Tracks which revisions have been indexed, and finds the gaps in a change log.

use jiff::Timestamp;
use queries::browse::LogSpan;

/// A period whose changes are unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Gap {
    pub(crate) from: Timestamp,
    pub(crate) to: Timestamp,
    /// Whether etcd was reset or restored in this period.
    pub(crate) is_restore: bool,
}

pub(crate) fn gaps(spans: &[LogSpan]) -> impl Iterator<Item = Gap> {
    spans
        .iter()
        .zip(spans.iter().skip(1))
        .filter_map(|(span, next)| {
            let is_new = span.incarnation != next.incarnation;
            (is_new || span.to < next.after).then_some(Gap {
                from: span.until,
                to: next.since,
                is_restore: is_new && !span.is_current,
            })
        })
}

/// Sorted, disjoint ranges. Segments cannot be tracked by name, because the node merges them.
#[derive(Default)]
pub(crate) struct IndexedRanges(Vec<LogSpan>);

impl IndexedRanges {
    pub(crate) fn insert(&mut self, span: LogSpan) {
        self.0.push(span);
        self.0.sort_by_key(|span| (span.incarnation, span.after));
        self.0.dedup_by(|next, span| {
            let touches = span.incarnation == next.incarnation && next.after <= span.to;
            if touches {
                span.to = span.to.max(next.to);
            }
            touches
        });
    }

    /// Returns the newest part of the log that has not been indexed.
    pub(crate) fn newest_missing(&self, spans: &[LogSpan]) -> Option<LogSpan> {
        spans.iter().rev().find_map(|span| {
            let mut missing = *span;
            for done in self
                .0
                .iter()
                .rev()
                .filter(|done| done.incarnation == span.incarnation)
            {
                if done.to >= missing.to {
                    missing.to = missing.to.min(done.after);
                } else {
                    missing.after = missing.after.max(done.to);
                }
            }
            (missing.after < missing.to).then_some(missing)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn every_revision_is_indexed_once_while_the_log_grows_and_merges(
            layouts in prop::collection::vec(prop::collection::btree_set(0..60i64, 0..8), 1..10),
        ) {
            let (mut ranges, mut indexed) = (IndexedRanges::default(), Vec::new());
            for cuts in layouts.into_iter().chain(std::iter::repeat_n([0, 60].into(), 12)) {
                let span = |(&after, &to)| LogSpan { after, to, ..LogSpan::default() };
                let spans = Vec::from_iter(cuts.iter().zip(cuts.iter().skip(1)).map(span));
                if let Some(span) = ranges.newest_missing(&spans) {
                    indexed.extend(span.after + 1..=span.to);
                    ranges.insert(span);
                }
            }
            indexed.sort_unstable();
            prop_assert_eq!(indexed, Vec::from_iter(1..=60));
        }
    }
}
