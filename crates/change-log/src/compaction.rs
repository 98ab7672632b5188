//! Decides which segments to merge, thin and remove. The decision uses segment names and never the
//! current time, so that a clock jump cannot delete history.

use crate::SegmentName;
use jiff::SignedDuration;
use std::cmp::Reverse;
use std::ops::Range;

/// Merging needs a block of each segment in memory.
const MAX_MERGED: usize = 12;
/// Continuous off-site backup usually closes a segment every ten seconds, or slightly less often.
const SHORTEST_PERIOD_S: i64 = MAX_MERGED as i64 * 10;
/// Otherwise a watch produces one segment a minute, so this period fills exactly one merge.
const SHORT_PERIOD_S: i64 = MAX_MERGED as i64 * 60;
/// Backups alone produce up to three segments per short period, too few to be worth recompressing.
const MIN_MERGED_EARLY: usize = 4;
const HOUR_S: i64 = 3600;
const DAY_S: i64 = 24 * HOUR_S;
/// Segments are not thinned for at least this many days.
const DAYS_BEFORE_THINNING: i64 = 2;
/// Caps how much one segment adds to the age of older ones, in case the clock jumped.
const MAX_SPAN: SignedDuration = SignedDuration::from_hours(25);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentFileInfo {
    pub name: SegmentName,
    pub bytes: u64,
}

/// Sorts the segments and splits off those that another one covers, which a crash during a merge
/// can leave behind. Returns `(kept, replaced)`.
#[must_use]
pub fn split_off_replaced(
    mut segments: Vec<SegmentFileInfo>,
) -> (Vec<SegmentFileInfo>, Vec<SegmentFileInfo>) {
    segments.sort_by_key(|SegmentFileInfo { name, .. }| {
        (
            name.incarnation,
            name.after,
            Reverse(name.to),
            !name.is_thinned,
        )
    });
    let mut last: Option<SegmentName> = None;
    segments
        .into_iter()
        .partition(|SegmentFileInfo { name, .. }| {
            let is_new =
                last.is_none_or(|last| last.incarnation != name.incarnation || last.to < name.to);
            if is_new {
                last = Some(*name);
            }
            is_new
        })
}

/// A range of segments to merge into one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentMergePlan {
    pub segments: Range<usize>,
    /// Whether to omit objects that have no long-term value.
    pub is_thinning: bool,
}

/// Returns the next merge: within finished periods of 2 minutes, 12 minutes, an hour, then a day.
/// `stored` must be sorted. A merged segment is at most `max_bytes`, so that removing one never
/// removes all history.
#[must_use]
pub fn next_merge(stored: &[SegmentFileInfo], max_bytes: u64) -> Option<SegmentMergePlan> {
    let newest = stored.last()?.name.until.as_second();
    let levels = [
        (SHORTEST_PERIOD_S, MAX_MERGED - 2, false),
        (SHORT_PERIOD_S, MIN_MERGED_EARLY, false),
        (HOUR_S, 2, false),
        (DAY_S, 2, true),
    ];
    for (period_s, min_len, is_thinning) in levels {
        let period =
            |segment: &SegmentFileInfo| segment.name.until.as_second().div_euclid(period_s);
        let is_over = |segment: &SegmentFileInfo| {
            if is_thinning {
                (newest.div_euclid(DAY_S) - period(segment)).abs() >= DAYS_BEFORE_THINNING
            } else {
                newest.div_euclid(period_s) != period(segment)
            }
        };
        let mut start = 0;
        while let Some(first) = stored.get(start) {
            let mut bytes = first.bytes;
            let pairs = stored.iter().zip(stored.iter().skip(1)).skip(start);
            let extra = pairs
                .take(MAX_MERGED - 1)
                .take_while(|(segment, next)| {
                    bytes = bytes.saturating_add(next.bytes);
                    segment.name.is_followed_by(&next.name)
                        && period(next) == period(first)
                        && (is_thinning || segment.name.is_thinned == next.name.is_thinned)
                        && bytes <= max_bytes
                })
                .count();
            let end = start + 1 + extra;
            let has_complete = stored
                .get(start..end)
                .is_some_and(|segments| segments.iter().any(|segment| !segment.name.is_thinned));
            if is_over(first) && (end - start >= min_len || is_thinning && has_complete) {
                return Some(SegmentMergePlan {
                    segments: start..end,
                    is_thinning,
                });
            }
            start = end;
        }
    }
    None
}

/// Returns how many of the oldest segments to remove so that the rest fit in `max_bytes` and
/// `max_age`. The newest is always retained, because the log continues from it.
#[must_use]
pub fn count_expired(stored: &[SegmentFileInfo], max_bytes: u64, max_age: SignedDuration) -> usize {
    let (mut bytes, mut age) = (0u64, SignedDuration::ZERO);
    let kept = stored.iter().rev().take_while(|segment| {
        bytes = bytes.saturating_add(segment.bytes);
        let fits = bytes <= max_bytes && age <= max_age;
        let span = segment.name.until.duration_since(segment.name.since);
        age = age.saturating_add(span.clamp(SignedDuration::ZERO, MAX_SPAN));
        fits
    });
    stored.len() - kept.count().max(1).min(stored.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{IncarnationId, LogPosition};
    use jiff::Timestamp;

    const MIB: u64 = 1 << 20;

    /// Returns contiguous five-minute segments of 1 MiB each.
    fn segments(minutes: std::ops::Range<i64>) -> Vec<SegmentFileInfo> {
        let incarnation = IncarnationId {
            number: 1,
            cluster_id: 7,
        };
        let at = |minute: i64| Timestamp::from_second(1_800_000_000 / DAY_S * DAY_S + minute * 60);
        minutes
            .step_by(5)
            .map(|minute| SegmentFileInfo {
                name: SegmentName {
                    incarnation,
                    after: LogPosition::end_of(minute),
                    to: LogPosition::end_of(minute + 5),
                    since: at(minute).unwrap(),
                    until: at(minute + 5).unwrap(),
                    is_thinned: false,
                },
                bytes: MIB,
            })
            .collect()
    }

    /// Simulates merges until none is left.
    fn settled(mut stored: Vec<SegmentFileInfo>, max_bytes: u64) -> Vec<SegmentFileInfo> {
        while let Some(SegmentMergePlan {
            segments,
            is_thinning,
        }) = next_merge(&stored, max_bytes)
        {
            let merged = stored[segments.clone()].to_vec();
            let (first, last) = (merged[0].name, merged[merged.len() - 1].name);
            let name = SegmentName {
                to: last.to,
                until: last.until,
                is_thinned: first.is_thinned || is_thinning,
                ..first
            };
            let bytes = merged.iter().map(|segment| segment.bytes).sum();
            stored.splice(segments, [SegmentFileInfo { name, bytes }]);
        }
        stored
    }

    #[test]
    fn merges_a_week_without_thinning_last_two_days() {
        const WEEK: i64 = 7 * 24 * 60;
        let all = settled(segments(0..WEEK), u64::MAX);
        let complete = all.iter().filter(|segment| !segment.name.is_thinned);
        assert!(complete.clone().count() >= 24);
        let from = complete
            .map(|segment| segment.name.after.main())
            .min()
            .unwrap();
        assert!(from <= WEEK - 2 * 24 * 60 + 24 * 60, "{from}");
        assert!(all.len() < 70, "{}", all.len());
        for (segment, next) in all.iter().zip(&all[1..]) {
            assert!(segment.name.is_followed_by(&next.name));
        }
        // The size cap keeps one removal from deleting all history.
        let small = settled(segments(0..WEEK), 100 * MIB);
        assert!(small.iter().all(|segment| segment.bytes <= 100 * MIB));
    }

    #[test]
    fn merges_watch_segments_within_the_hour() {
        let mut all = segments(0..5 * 59);
        let start = all[0].name.since;
        for (segment, minute) in all.iter_mut().zip(0..) {
            segment.name.since = start + SignedDuration::from_mins(minute);
            segment.name.until = start + SignedDuration::from_mins(minute + 1);
        }
        assert_eq!(settled(all, u64::MAX).len(), 4 + 12);
    }

    #[test]
    fn never_merges_across_gaps() {
        let mut all = segments(0..600);
        all.remove(3);
        let all = settled(all, u64::MAX);
        let pairs = all.iter().zip(&all[1..]);
        assert_eq!(
            pairs
                .filter(|(segment, next)| !segment.name.is_followed_by(&next.name))
                .count(),
            1
        );
    }

    #[test]
    fn expires_by_age_and_size_despite_clock_jumps() {
        let days = |days: i64| SignedDuration::from_hours(24 * days);
        let all = segments(0..10 * 24 * 60);
        let per_day = 24 * 12;
        assert_eq!(count_expired(&all, u64::MAX, days(7)), 3 * per_day - 1);
        assert_eq!(count_expired(&all, 100 * MIB, days(7)), all.len() - 100);
        assert_eq!(count_expired(&all, 0, days(7)), all.len() - 1);
        assert_eq!(count_expired(&[], 0, days(7)), 0);
        let mut jumped = segments(0..6 * 24 * 60);
        let year = SignedDuration::from_hours(24 * 365);
        for segment in jumped.iter_mut().rev().take(5) {
            segment.name.until += year;
        }
        jumped[6 * per_day - 6].name.until -= year;
        assert!(count_expired(&jumped, u64::MAX, days(7)) <= 5 * per_day);
        assert!(count_expired(&jumped, u64::MAX, days(12)) == 0);
    }

    #[test]
    fn ignores_leftovers_of_interrupted_merge() {
        let mut all = segments(0..30);
        let mut merged = all[1];
        merged.name.to = all[3].name.to;
        merged.name.until = all[3].name.until;
        let mut thinned = merged;
        thinned.name.is_thinned = true;
        let wanted = vec![all[0], thinned, all[4], all[5]];
        all.extend([merged, thinned]);
        let (kept, replaced) = split_off_replaced(all);
        assert_eq!(kept, wanted);
        assert_eq!(replaced.len(), 4);
    }
}
