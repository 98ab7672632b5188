//! Resolves a timestamp or a revision to a point in time of the cluster.

use super::object_timestamps::last_change_until;
use crate::timeline::incarnation::{TimelineBackup, TimelinePoint};
use crate::timeline::load::{Timeline, TimelineError};
use change_log::{IncarnationId, LogHistory, SegmentName, TimestampedRevision};
use jiff::{SignedDuration, Timestamp};

/// The resolution of timestamps in the change log.
const SECOND: SignedDuration = SignedDuration::from_secs(1);

/// The result of resolving a timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeLookup {
    Found(TimelinePoint),
    /// The last known point in time before the timestamp. Later changes are unrecorded.
    After(TimelinePoint, UnknownStateReason),
    /// The timestamp precedes all backups and the change log.
    Earlier {
        first: Option<Timestamp>,
    },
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

/// A state of the cluster, as recorded by a backup or a segment boundary.
#[derive(Clone, Copy)]
struct RecordedState {
    at: Timestamp,
    revision: i64,
    incarnation: usize,
    /// The change log's own incarnation. `None` for a backup.
    in_log: Option<IncarnationId>,
}

impl RecordedState {
    fn from_backup(backup: &TimelineBackup) -> Self {
        RecordedState {
            at: backup.at,
            revision: backup.revision,
            incarnation: backup.incarnation,
            in_log: None,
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
        // If the clock was set back and the time occurred twice, use the later occurrence.
        let mut segments = self.segments.iter().rev();
        let segment = segments.find(|(name, _)| name.since <= time);
        if let Some((name, incarnation)) = segment.filter(|(name, _)| time < name.until) {
            let point = self.resolve_in_segment(name, *incarnation, time, prefixes)?;
            return Ok(TimeLookup::Found(point));
        }
        let logged = segment.map(|(name, incarnation)| RecordedState {
            at: name.until,
            revision: name.to.last_complete_revision(),
            incarnation: *incarnation,
            in_log: Some(name.incarnation),
        });
        let backup = self.backups.iter().rfind(|backup| backup.at <= time);
        let backup = backup.map(RecordedState::from_backup);
        let states = [logged, backup].into_iter().flatten();
        // A backup and a segment can have the same time, because the log is also read from backups.
        let Some(last) = states.max_by_key(|state| (state.at, state.revision)) else {
            let first = self.next_after(Timestamp::MIN).map(|next| next.at);
            return Ok(TimeLookup::Earlier { first });
        };
        let point = |at| TimelinePoint {
            incarnation: last.incarnation,
            revision: last.revision,
            at,
        };
        if time.duration_since(last.at) < SECOND {
            return Ok(TimeLookup::Found(point(last.at)));
        }
        let reason = match self.next_after(time) {
            None => UnknownStateReason::NotYet,
            Some(next) if !next.shares_history_with(&last) => UnknownStateReason::Reset,
            // Nothing changed in between, or the log has every change. The log of an empty etcd
            // starts before the first revision.
            Some(next) if next.revision <= last.revision => {
                return Ok(TimeLookup::Found(point(time)));
            }
            Some(_) => UnknownStateReason::Gap,
        };
        Ok(TimeLookup::After(point(last.at), reason))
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
            });
        let backups = self.backups.iter().map(RecordedState::from_backup);
        let later = logged.chain(backups).filter(|state| state.at > time);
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
    ) -> Result<TimelinePoint, TimelineError> {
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
        Ok(TimelinePoint {
            incarnation,
            revision: last.revision,
            at: last.at.max(after.at),
        })
    }

    /// Returns the point in time of a revision, or `None` if the incarnation is not known to have
    /// reached it.
    pub fn at_revision(
        &self,
        incarnation: usize,
        revision: i64,
    ) -> Result<Option<TimelinePoint>, TimelineError> {
        let segment = self
            .segments_in(incarnation)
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
            revision,
            at: before.at,
        }))
    }

    /// Returns the newest known point in time of an incarnation.
    pub fn newest_point(&self, incarnation: usize) -> Option<TimelinePoint> {
        let backups = self.backups_in(incarnation);
        let backups = backups.map(|backup| (backup.revision, backup.at));
        let segments = self.segments_in(incarnation);
        let segments = segments.map(|name| (name.to.last_complete_revision(), name.until));
        let (revision, at) = backups.chain(segments).max()?;
        Some(TimelinePoint {
            incarnation,
            revision,
            at,
        })
    }
}
