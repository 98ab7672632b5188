//! Computes the recovery window: each verified backup, plus the range that the change log covers
//! without a gap after it.

use crate::source::RestoreSource;
use change_log::{LogHistory, SegmentName, TimestampedRevision, covered_until};
use jiff::Timestamp;
use repository::timeline::PointInTime;
use repository::timeline::{Timeline, TimelineBackup};
use std::path::PathBuf;

/// A contiguous range of recovery points.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestorableRange {
    pub from: TimestampedRevision,
    pub to: TimestampedRevision,
}

/// A backup that can be rolled forward.
#[derive(Debug, Clone)]
pub(super) struct BaseBackup {
    pub(super) path: PathBuf,
    pub(super) revision: i64,
    /// The time of the snapshot, or `None` if it has no metadata.
    pub(super) at: Option<Timestamp>,
}

impl BaseBackup {
    /// Ranks the backups that can reach a point. An idle etcd has the same revision in a later
    /// backup, but may have other users and leases, so the backups from before `time` come first.
    pub(super) fn rank(&self, time: Option<Timestamp>) -> (bool, i64, i64) {
        let at = self.at.map_or(0, Timestamp::as_millisecond);
        let is_later = time.zip(self.at).is_some_and(|(time, at)| at > time);
        (!is_later, self.revision, if is_later { -at } else { at })
    }
}

/// Returns the best backup that `history` can roll forward to `revision`.
pub(super) fn select_base_backup<'b>(
    history: &LogHistory<'_>,
    bases: impl Iterator<Item = &'b BaseBackup>,
    revision: i64,
    time: Option<Timestamp>,
) -> Option<&'b BaseBackup> {
    let names = history.segments();
    let reaches_target = |base: &&BaseBackup| {
        base.revision <= revision
            && covered_until(names, base.revision).max(base.revision) >= revision
    };
    let mut bases: Vec<_> = bases.filter(reaches_target).collect();
    bases.sort_by_key(|base| std::cmp::Reverse(base.rank(time)));
    // Skip corrupt backups, because an older one can reach the revision too.
    bases.into_iter().find(|base| {
        let source = RestoreSource::open(&base.path);
        source.is_ok_and(|source| source.is_continued_by(history).unwrap_or(false))
    })
}

/// Returns all restorable ranges, oldest first.
pub(super) fn timeline_ranges(timeline: &Timeline) -> Vec<RestorableRange> {
    let mut incarnations = timeline.incarnations();
    incarnations.reverse();
    let ranges_of = |(incarnation, _)| {
        let marks = timeline.backups_in(incarnation).map(TimelineBackup::mark);
        let mut ranges = merge_ranges(marks.collect(), &intact_segments(timeline, incarnation));
        for RestorableRange { to, .. } in &mut ranges {
            to.at = timeline
                .idle_until(incarnation, to.revision)
                .map_or(to.at, |idle| idle.max(to.at));
        }
        ranges
    };
    incarnations.into_iter().flat_map(ranges_of).collect()
}

/// Returns an incarnation's change log histories, without the unreadable segments.
fn intact_segments(timeline: &Timeline, incarnation: usize) -> Vec<Vec<SegmentName>> {
    let mut logged = timeline.incarnation_chunks(incarnation);
    for names in &mut logged {
        names.retain(|name| timeline.log.verify(name).is_ok());
    }
    logged
}

/// Returns the range reachable from one backup or snapshot, of which only the revision is known.
pub(super) fn ranges_from_base(timeline: &Timeline, base: &BaseBackup) -> Vec<RestorableRange> {
    let mark = TimestampedRevision {
        revision: base.revision,
        at: base.at.unwrap_or(Timestamp::MIN),
    };
    let source = RestoreSource::open(&base.path);
    let continues = |names: &Vec<SegmentName>| {
        source.as_ref().is_ok_and(|source| {
            source
                .is_continued_by(&timeline.load_history(names))
                .unwrap_or(false)
        })
    };
    let incarnations = timeline.incarnations().into_iter();
    let logged = incarnations.flat_map(|(incarnation, _)| intact_segments(timeline, incarnation));
    merge_ranges(vec![mark], &logged.filter(continues).collect::<Vec<_>>())
}

/// Returns the merged ranges for the backups and change log histories of one incarnation.
fn merge_ranges(
    mut backups: Vec<TimestampedRevision>,
    logged: &[Vec<SegmentName>],
) -> Vec<RestorableRange> {
    backups.sort();
    let mut merged: Vec<RestorableRange> = Vec::new();
    for from in backups {
        let reached = logged.iter().filter_map(|names| {
            let revision = covered_until(names, from.revision);
            let mut read = names.iter().rev();
            let read = read.find(|name| name.after.main() < revision)?;
            (revision > from.revision).then_some(TimestampedRevision {
                revision,
                at: read.until,
            })
        });
        let to = reached.max().unwrap_or(from);
        match merged.last_mut() {
            // If etcd was idle, a later backup has the same state.
            Some(last) if from.revision <= last.to.revision => {
                let is_same = from.revision == last.to.revision;
                let later = [to, from].into_iter().filter(|_| is_same);
                last.to = later.chain([last.to, to]).max().unwrap_or(to);
            }
            _ => merged.push(RestorableRange { from, to }),
        }
    }
    merged
}

/// Formats the nearest recovery points before and after `target` as command-line flags. A revision
/// that `is_ambiguous` is replaced with its time.
pub(super) fn suggest_nearest_points(
    ranges: &[RestorableRange],
    target: PointInTime,
    is_ambiguous: &dyn Fn(i64) -> bool,
) -> String {
    let is_before = |mark: &TimestampedRevision| {
        target.time().is_none_or(|time| mark.at <= time)
            && target
                .revision()
                .is_none_or(|revision| mark.revision <= revision)
    };
    let order = |mark: &TimestampedRevision| match target.revision() {
        Some(_) => (mark.revision, 0),
        None => (mark.at.as_second(), mark.revision),
    };
    let ends = || ranges.iter().flat_map(|range| [range.from, range.to]);
    let before = ends().filter(is_before).max_by_key(order);
    let after = ends().filter(|mark| !is_before(mark)).min_by_key(order);
    let text = |mark: TimestampedRevision| {
        if is_ambiguous(mark.revision) {
            return format!(
                "{} (revision {})",
                PointInTime::Time(mark.at).flag(),
                mark.revision
            );
        }
        let known = (mark.at != Timestamp::MIN).then(|| format!(" ({:.0})", mark.at));
        let flag = PointInTime::Revision(mark.revision).flag();
        format!("{flag}{}", known.unwrap_or_default())
    };
    match (before.map(text), after.map(text)) {
        (Some(before), Some(after)) => {
            format!("use one of the nearest recovery points: {before} or {after}")
        }
        (Some(before), None) => format!("use the most recent recovery point instead: {before}"),
        (None, Some(after)) => format!("use the earliest recovery point instead: {after}"),
        (None, None) => "there is no verified backup".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(revision: i64) -> TimestampedRevision {
        let at = Timestamp::from_second(revision).unwrap();
        TimestampedRevision { revision, at }
    }

    /// One revision a second.
    fn segment(after: i64, to: i64) -> SegmentName {
        SegmentName {
            incarnation: change_log::IncarnationId {
                number: 1,
                cluster_id: 7,
            },
            after: change_log::LogPosition::end_of(after),
            to: change_log::LogPosition::end_of(to),
            since: mark(after).at,
            until: mark(to).at,
            is_thinned: false,
        }
    }

    fn reached(backups: &[i64], names: &[SegmentName]) -> Vec<(i64, i64)> {
        let backups = backups.iter().copied().map(mark);
        let ranges = merge_ranges(backups.collect(), &[names.to_vec()]);
        let range = |range: &RestorableRange| (range.from.revision, range.to.revision);
        ranges.iter().map(range).collect()
    }

    #[test]
    fn range_extends_from_backup_to_next_gap() {
        let names = [segment(100, 200), segment(200, 300), segment(350, 400)];
        assert_eq!(reached(&[150], &names), [(150, 300)]);
        assert_eq!(reached(&[150, 290], &names), [(150, 300)]);
        // Inside a gap, only the backup itself is restorable.
        assert_eq!(
            reached(&[150, 320, 360], &names),
            [(150, 300), (320, 320), (360, 400)]
        );
        assert_eq!(reached(&[50], &names), [(50, 50)]);
        assert_eq!(reached(&[50], &[]), [(50, 50)]);
    }

    #[test]
    fn idle_range_extends_to_newest_backup() {
        let later = TimestampedRevision {
            revision: 200,
            at: mark(900).at,
        };
        let ranges = merge_ranges(vec![mark(150), later], &[vec![segment(100, 200)]]);
        assert_eq!(ranges.len(), 1);
        assert_eq!(ranges[0].to, later);
    }
}
