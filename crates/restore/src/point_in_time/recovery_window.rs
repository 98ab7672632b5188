//! Computes the recovery window: each verified backup, plus the range that the change log covers
//! without a gap after it.

use crate::point_in_time::base_backup::BaseBackup;
use crate::restore_point::RecoveryTarget;
use change_log::{RevisionMark, SegmentName, covered_until};
use jiff::Timestamp;
use repository::timeline::{Timeline, TimelineBackup};
use text::shell::ShellCommand;

/// A contiguous range of recovery points.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestorableRange {
    pub from: RevisionMark,
    pub to: RevisionMark,
}

/// Returns all restorable ranges, oldest first.
pub(super) fn timeline_ranges(timeline: &Timeline) -> Vec<RestorableRange> {
    let mut lives = timeline.incarnations();
    lives.reverse();
    let of_life = |(life, _)| {
        let marks = timeline.backups_in(life).map(TimelineBackup::mark);
        merge_ranges(marks.collect(), &intact_segments(timeline, life))
    };
    lives.into_iter().flat_map(of_life).collect()
}

/// Returns an incarnation's change log histories, without the unreadable segments.
fn intact_segments(timeline: &Timeline, life: usize) -> Vec<Vec<SegmentName>> {
    let mut logged = timeline.incarnation_chunks(life);
    for names in &mut logged {
        names.retain(|name| timeline.log.verify(name).is_ok());
    }
    logged
}

/// Returns the range reachable from one backup or snapshot, of which only the revision is known.
pub(super) fn ranges_from_base(timeline: &Timeline, base: &BaseBackup) -> Vec<RestorableRange> {
    let mark = RevisionMark {
        revision: base.revision,
        at: base.at.unwrap_or(Timestamp::MIN),
    };
    let lives = timeline.incarnations().into_iter();
    let spans =
        lives.flat_map(|(life, _)| merge_ranges(vec![mark], &intact_segments(timeline, life)));
    let longest = spans.max_by_key(|span| span.to.revision);
    vec![longest.unwrap_or(RestorableRange {
        from: mark,
        to: mark,
    })]
}

/// Returns the merged ranges for the backups and change log histories of one incarnation.
fn merge_ranges(
    mut backups: Vec<RevisionMark>,
    logged: &[Vec<SegmentName>],
) -> Vec<RestorableRange> {
    backups.sort();
    let mut merged: Vec<RestorableRange> = Vec::new();
    for from in backups {
        let reached = logged.iter().filter_map(|names| {
            let revision = covered_until(names, from.revision);
            let mut read = names.iter().rev();
            let read = read.find(|name| name.after.main() < revision)?;
            (revision > from.revision).then_some(RevisionMark {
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

/// Formats the nearest recovery points before and after `wanted` as command-line flags.
pub(super) fn suggest_nearest_points(spans: &[RestorableRange], wanted: RecoveryTarget) -> String {
    let is_before = |mark: &RevisionMark| match wanted {
        RecoveryTarget::Time(time) => mark.at <= time,
        RecoveryTarget::Revision(revision) => mark.revision <= revision,
    };
    let order = |mark: &RevisionMark| match wanted {
        RecoveryTarget::Time(_) => (mark.at.as_second(), mark.revision),
        RecoveryTarget::Revision(_) => (mark.revision, 0),
    };
    let ends = || spans.iter().flat_map(|span| [span.from, span.to]);
    let before = ends().filter(is_before).max_by_key(order);
    let after = ends().filter(|mark| !is_before(mark)).min_by_key(order);
    format_suggestion(before, after)
}

pub(super) fn describe_target(wanted: RecoveryTarget) -> String {
    match wanted {
        RecoveryTarget::Time(time) => format!("the state at {time:.0}"),
        RecoveryTarget::Revision(revision) => format!("revision {revision}"),
    }
}

fn format_suggestion(before: Option<RevisionMark>, after: Option<RevisionMark>) -> String {
    let text = |mark: RevisionMark| {
        let known = (mark.at != Timestamp::MIN).then(|| format!(" ({:.0})", mark.at));
        format!(
            "{}{}",
            ShellCommand::fragment().option("--at-revision", mark.revision),
            known.unwrap_or_default()
        )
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

    fn mark(revision: i64) -> RevisionMark {
        let at = Timestamp::from_second(revision).unwrap();
        RevisionMark { revision, at }
    }

    /// One revision a second.
    fn segment(after: i64, to: i64) -> SegmentName {
        SegmentName {
            life: change_log::IncarnationId {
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
        let spans = merge_ranges(backups.collect(), &[names.to_vec()]);
        let span = |span: &RestorableRange| (span.from.revision, span.to.revision);
        spans.iter().map(span).collect()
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
        let later = RevisionMark {
            revision: 200,
            at: mark(900).at,
        };
        let spans = merge_ranges(vec![mark(150), later], &[vec![segment(100, 200)]]);
        assert_eq!(spans.len(), 1);
        assert_eq!(spans[0].to, later);
    }
}
