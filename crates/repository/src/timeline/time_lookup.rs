//! Resolves a timestamp or a revision to a point in time of the cluster.

use super::object_timestamps::last_change_until;
use crate::timeline::incarnation::{TimelineBackup, TimelinePoint};
use crate::timeline::load::{Timeline, TimelineError};
use crate::timeline::point_in_time::PointInTime;
use change_log::{IncarnationId, LogHistory, SegmentName, TimestampedRevision};
use jiff::{SignedDuration, Timestamp};
use std::fmt;

/// The resolution of timestamps in the change log.
const SECOND: SignedDuration = SignedDuration::from_secs(1);

/// The result of resolving a timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeLookup {
    Found(TimelinePoint),
    /// The last state that is known to precede the timestamp. Later changes are recorded, but not
    /// when they were made.
    Unwatched(TimelinePoint, UnwatchedPeriod),
    /// The last known point in time before the timestamp. Later changes are unrecorded.
    After(TimelinePoint, UnknownStateReason),
    /// The timestamp precedes all backups and the change log.
    Earlier {
        first: Option<Timestamp>,
    },
}

/// A period in which changes may have been made on either side of a timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnwatchedPeriod {
    pub after: TimestampedRevision,
    /// The next state in the change log. `None` if the recording ends within a second of the
    /// timestamp.
    pub until: Option<TimestampedRevision>,
}

impl fmt::Display for UnwatchedPeriod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TimestampedRevision { revision, at } = self.after;
        let Some(until) = self.until else {
            return write!(
                f,
                "the recording ends at {at:.0} with revision {revision}, so changes from the last \
                 second before the requested time may be missing"
            );
        };
        write!(
            f,
            "the backup server was not watching etcd at that time, so changes may be missing. This \
             is revision {revision} from {at:.0}, and etcd had reached revision {} by {:.0}. To \
             include changes in between, specify a revision, up to {}",
            until.revision,
            until.at,
            PointInTime::Revision(until.revision).flag()
        )
    }
}

/// The reason that the state at a timestamp is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UnknownStateReason {
    #[error("the change log does not cover that time yet")]
    NotYet,
    #[error("etcd was reset or restored around that time")]
    Reset,
    #[error("the change log has a gap at that time")]
    Gap,
}

/// A state of the cluster, as recorded by a backup, a segment boundary or a confirmation.
#[derive(Clone, Copy)]
struct RecordedState {
    at: Timestamp,
    revision: i64,
    incarnation: usize,
    /// The change log's own incarnation. `None` for a backup.
    in_log: Option<IncarnationId>,
    /// The segment that starts here.
    starts: Option<SegmentName>,
}

impl RecordedState {
    fn from_backup(backup: &TimelineBackup) -> Self {
        RecordedState {
            at: backup.at,
            revision: backup.revision,
            incarnation: backup.incarnation,
            in_log: None,
            starts: None,
        }
    }

    fn point(&self, at: Timestamp) -> TimelinePoint {
        TimelinePoint {
            incarnation: self.incarnation,
            in_log: self.in_log,
            revision: self.revision,
            at,
        }
    }

    /// Two histories that fork after the newest backup both belong to that backup's incarnation,
    /// and only the change log can tell them apart.
    fn shares_history_with(&self, other: &RecordedState) -> bool {
        let in_log = self.in_log.zip(other.in_log);
        self.incarnation == other.incarnation && in_log.is_none_or(|(own, other)| own == other)
    }
}

impl Timeline {
    /// Resolves a timestamp. Objects under `prefixes` are read to narrow down the revision.
    pub fn at_time(
        &self,
        time: Timestamp,
        prefixes: &[Vec<u8>],
    ) -> Result<TimeLookup, TimelineError> {
        // A mismatch can mean that etcd was rolled back unnoticed. Its revisions are recorded again
        // from a later backup, but that does not show what they held at the time.
        let withdrawn = self.log.withdrawn_changes();
        let withdrawn = withdrawn
            .iter()
            .find(|range| range.since < time && time < range.found_at);
        let lookup = match self
            .look_up_time(withdrawn.map_or(time, |range| range.since), prefixes)?
        {
            TimeLookup::Found(point) | TimeLookup::Unwatched(point, _) if withdrawn.is_some() => {
                TimeLookup::After(point, UnknownStateReason::Gap)
            }
            lookup => lookup,
        };
        // A backup's name stands for the backup, although it slightly predates the snapshot.
        let named = self.backups.iter().find(|backup| {
            (backup.named_at..=backup.at).contains(&time)
                && [backup.named_at, backup.at]
                    .map(Timestamp::as_second)
                    .contains(&time.as_second())
        });
        Ok(match (lookup, named) {
            (TimeLookup::Found(_), _) | (_, None) => lookup,
            (_, Some(backup)) => {
                TimeLookup::Found(RecordedState::from_backup(backup).point(backup.at))
            }
        })
    }

    fn look_up_time(
        &self,
        time: Timestamp,
        prefixes: &[Vec<u8>],
    ) -> Result<TimeLookup, TimelineError> {
        // If the clock was set back and the time occurred twice, use the later occurrence.
        let mut segments = self.segments.iter().rev();
        let segment = segments.find(|(name, _)| name.since <= time);
        if let Some((name, incarnation)) = segment.filter(|(name, _)| time < name.until) {
            return self.resolve_in_segment(name, *incarnation, time, prefixes);
        }
        let logged = segment.map(|(name, incarnation)| RecordedState {
            at: name.until,
            revision: name.to.last_complete_revision(),
            incarnation: *incarnation,
            in_log: Some(name.incarnation),
            starts: None,
        });
        let backup = self.backups.iter().rfind(|backup| backup.at <= time);
        let backup = backup.map(RecordedState::from_backup);
        let states = [logged, backup].into_iter().flatten();
        // A backup and a segment can have the same time, because the log is also read from backups.
        let Some(last) = states.max_by_key(|state| (state.at, state.revision)) else {
            let first = self.next_after(Timestamp::MIN).map(|next| next.at);
            return Ok(TimeLookup::Earlier { first });
        };

        let after = TimestampedRevision {
            revision: last.revision,
            at: last.at,
        };
        let reason = match self.next_after(time) {
            None => UnknownStateReason::NotYet,
            Some(next) if !next.shares_history_with(&last) => UnknownStateReason::Reset,
            // Nothing changed in between, or the log has every change. The log of an empty etcd
            // starts before the first revision.
            Some(next) if next.revision <= last.revision => {
                // A segment that was read in one go has no mark for its start.
                let segment = next
                    .starts
                    .map(|name| self.log.segment(&name))
                    .transpose()?;
                let first = segment.and_then(|segment| segment.head().marks.first().copied());

                return Ok(match first.filter(|first| first.revision > last.revision) {
                    Some(until) => TimeLookup::Unwatched(
                        last.point(last.at),
                        UnwatchedPeriod {
                            after,
                            until: Some(until),
                        },
                    ),
                    None => TimeLookup::Found(last.point(time)),
                });
            }
            Some(_) => UnknownStateReason::Gap,
        };
        // Times in the log are rounded up to the second, and the recording can end at any point in it.
        if time.duration_since(last.at) < SECOND {
            return Ok(TimeLookup::Unwatched(
                last.point(last.at),
                UnwatchedPeriod { after, until: None },
            ));
        }
        Ok(TimeLookup::After(last.point(last.at), reason))
    }

    fn confirmed_states(&self) -> impl Iterator<Item = RecordedState> {
        self.confirmed.iter().filter_map(|confirmed| {
            let in_log = confirmed.in_log();
            let backup = self
                .backups
                .iter()
                .find(|backup| backup.path.ends_with(&confirmed.backup));
            let incarnation = backup.map(|backup| backup.incarnation);
            Some(RecordedState {
                at: confirmed.at,
                revision: confirmed.revision,
                incarnation: incarnation.or_else(|| self.incarnation_number(in_log))?,
                in_log: Some(in_log),
                starts: None,
            })
        })
    }

    /// Returns the last time at which a quorum confirmed that etcd was still at `revision`.
    pub fn idle_until(&self, incarnation: usize, revision: i64) -> Option<Timestamp> {
        let states = self.confirmed_states();
        let same =
            states.filter(|state| (state.incarnation, state.revision) == (incarnation, revision));
        same.map(|state| state.at).max()
    }

    /// Returns the first recorded state after `time`.
    fn next_after(&self, time: Timestamp) -> Option<RecordedState> {
        let logged = self
            .segments
            .iter()
            .map(|(name, incarnation)| RecordedState {
                at: name.since,
                revision: name.after.main(),
                incarnation: *incarnation,
                in_log: Some(name.incarnation),
                starts: Some(*name),
            });
        let backups = self.backups.iter().map(RecordedState::from_backup);
        let later = logged.chain(backups).filter(|state| state.at > time);
        let flushed = self.complete_at.and_then(|at| {
            let TimelinePoint {
                incarnation,
                in_log,
                revision,
                ..
            } = self.newest_point(self.running_incarnation()?)?;
            Some(RecordedState {
                at,
                revision,
                incarnation,
                in_log,
                starts: None,
            })
        });
        let later = later.chain(
            self.confirmed_states()
                .chain(flushed)
                .filter(|state| state.at >= time),
        );
        later.min_by_key(|state| (state.at, state.revision))
    }

    /// Resolves a timestamp inside a segment. Between two reads of the change log, backups and the
    /// timestamps in objects narrow it down.
    fn resolve_in_segment(
        &self,
        segment: &SegmentName,
        incarnation: usize,
        time: Timestamp,
        prefixes: &[Vec<u8>],
    ) -> Result<TimeLookup, TimelineError> {
        let history = LogHistory::new(vec![self.log.segment(segment)?]);
        let around = history.marks_around_time(time);
        let begin = TimestampedRevision {
            revision: segment.after.main(),
            at: segment.since,
        };
        let end = TimestampedRevision {
            revision: segment.to.last_complete_revision(),
            at: segment.until,
        };
        let (mut after, mut until) = (around.after.unwrap_or(begin), around.until.unwrap_or(end));
        let between =
            |mark: &TimestampedRevision| (after.revision..=until.revision).contains(&mark.revision);
        let marks = self.backups_in(incarnation).map(TimelineBackup::mark);
        let confirmed = self
            .confirmed
            .iter()
            .filter(|confirmed| confirmed.in_log() == segment.incarnation);
        // Only an unchanged revision is exact, because it was read shortly after the recorded time.
        let idle = confirmed.filter(|confirmed| confirmed.revision == after.revision);
        let marks = marks.chain(idle.map(|idle| TimestampedRevision {
            revision: idle.revision,
            at: idle.at,
        }));
        let (before, later): (Vec<_>, Vec<_>) =
            marks.filter(between).partition(|mark| mark.at <= time);
        after = before.into_iter().chain([after]).max().unwrap_or(after);
        until = later.into_iter().chain([until]).min().unwrap_or(until);
        let exact = if after.revision < until.revision {
            last_change_until(&history, (after.revision, until.revision), time, prefixes)?
        } else {
            None
        };
        let last = exact.unwrap_or(after);
        let is_known =
            last.revision >= until.revision || until.at.duration_since(after.at) <= SECOND;
        let after = TimestampedRevision {
            at: last.at.max(after.at),
            ..last
        };
        let point = TimelinePoint {
            incarnation,
            in_log: Some(segment.incarnation),
            revision: after.revision,
            at: after.at,
        };
        Ok(if is_known {
            TimeLookup::Found(point)
        } else {
            TimeLookup::Unwatched(
                point,
                UnwatchedPeriod {
                    after,
                    until: Some(until),
                },
            )
        })
    }

    /// Returns the point in time of a revision, or `None` if the incarnation is not known to have
    /// reached it. If the log has the revision twice, `in_log` selects one, by default the later.
    pub fn at_revision(
        &self,
        incarnation: usize,
        in_log: Option<IncarnationId>,
        revision: i64,
    ) -> Result<Option<TimelinePoint>, TimelineError> {
        let segment = self
            .segments_in(incarnation)
            .filter(|name| in_log.is_none_or(|in_log| name.incarnation == in_log))
            .filter(|name| (name.after.main()..=name.to.main()).contains(&revision))
            .last();
        let backups = || self.backups_in(incarnation);
        if let Some(name) = segment {
            let history = LogHistory::new(vec![self.log.segment(name)?]);
            let around = history.marks_around_revision(revision);
            let exact = around.until.filter(|mark| mark.revision == revision);
            // Without an exact mark, use the preceding one or the timestamps in objects.
            let mark = exact.or(around.after);
            let from = mark.map_or(name.after.main(), |mark| mark.revision);
            let known = match exact {
                Some(_) => None,
                None => last_change_until(&history, (from, revision), Timestamp::MAX, &[])?,
            };
            let at = known.map(|known| known.at).into_iter();
            let at = at.chain([mark.map_or(name.since, |mark| mark.at)]).max();
            return Ok(at.map(|at| TimelinePoint {
                incarnation,
                in_log: Some(name.incarnation),
                revision,
                at,
            }));
        }
        let newest = backups().map(|backup| backup.revision).max();
        let before = backups().filter(|backup| backup.revision <= revision);
        let before = before.max_by_key(|backup| (backup.revision, backup.at));
        let before = before.filter(|_| newest.is_some_and(|newest| newest >= revision));
        Ok(before.map(|before| TimelinePoint {
            incarnation,
            in_log: None,
            revision,
            at: before.at,
        }))
    }

    /// Returns the newest known point in time of an incarnation.
    pub fn newest_point(&self, incarnation: usize) -> Option<TimelinePoint> {
        let backups = self.backups_in(incarnation);
        let backups = backups.map(|backup| (backup.revision, backup.at, None));
        // An earlier chunk of the log can have higher revisions, which were rolled back.
        let last = self.segments_in(incarnation).last();
        let logged = last.map(|name| {
            (
                name.to.last_complete_revision(),
                name.until,
                Some(name.incarnation),
            )
        });
        let (revision, at, in_log) = backups.chain(logged).max()?;
        Some(TimelinePoint {
            incarnation,
            in_log,
            revision,
            at,
        })
    }
}
