//! Resolves a timestamp or a revision to a point in time of the cluster.

use super::error::TimelineError;
use super::exact_time::last_until;
use crate::timeline::incarnation::Moment;
use crate::timeline::sources::Timeline;
use change_log::{History, IncarnationId, Mark, SegmentName};
use jiff::{SignedDuration, Timestamp};

/// The resolution of timestamps in the change log.
const SECOND: SignedDuration = SignedDuration::from_secs(1);

/// The result of resolving a timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AtTime {
    Is(Moment),
    /// The last known point in time before the timestamp. Later changes are unrecorded.
    After(Moment, Unrecorded),
    /// The timestamp precedes all backups and the change log.
    Earlier {
        first: Option<Timestamp>,
    },
}

/// The reason that the state at a timestamp is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unrecorded {
    #[error("the change log does not cover that time yet")]
    NotYet,
    #[error("etcd was reset or restored around that time")]
    Reset,
    #[error("the change log has a gap at that time")]
    Gap,
}

/// A state of the cluster, as recorded by a backup or a segment boundary.
#[derive(Clone, Copy)]
struct Sight {
    at: Timestamp,
    revision: i64,
    life: usize,
    /// The change log's own incarnation. `None` for a backup.
    in_log: Option<IncarnationId>,
}

impl Sight {
    /// Two histories that fork after the newest backup both belong to that backup's incarnation,
    /// and only the change log can tell them apart.
    fn has_history_of(&self, other: &Sight) -> bool {
        let in_log = self.in_log.zip(other.in_log);
        self.life == other.life && in_log.is_none_or(|(own, other)| own == other)
    }
}

impl Timeline {
    /// Resolves a timestamp. Objects under `prefixes` are read to narrow down the revision.
    pub fn at(&self, time: Timestamp, prefixes: &[Vec<u8>]) -> Result<AtTime, TimelineError> {
        // If the clock was set back and the time occurred twice, use the later occurrence.
        let mut segments = self.segments.iter().rev();
        let segment = segments.find(|(name, _)| name.since <= time);
        if let Some((name, life)) = segment.filter(|(name, _)| time < name.until) {
            return Ok(AtTime::Is(self.within(name, *life, time, prefixes)?));
        }
        let logged = segment.map(|(name, life)| Sight {
            at: name.until,
            revision: name.to.complete(),
            life: *life,
            in_log: Some(name.life),
        });
        let backup = self.backups.iter().rfind(|backup| backup.at <= time);
        let backup = backup.map(|backup| Sight {
            at: backup.at,
            revision: backup.revision,
            life: backup.life,
            in_log: None,
        });
        let seen = [logged, backup].into_iter().flatten();
        // A backup and a segment can have the same time, because the log is also read from backups.
        let Some(last) = seen.max_by_key(|sight| (sight.at, sight.revision)) else {
            let first = self.next_after(Timestamp::MIN).map(|next| next.at);
            return Ok(AtTime::Earlier { first });
        };
        let moment = |at| Moment {
            life: last.life,
            revision: last.revision,
            at,
        };
        if time.duration_since(last.at) < SECOND {
            return Ok(AtTime::Is(moment(last.at)));
        }
        let why = match self.next_after(time) {
            None => Unrecorded::NotYet,
            Some(next) if !next.has_history_of(&last) => Unrecorded::Reset,
            // Nothing changed in between, or the log has every change. The log of an empty etcd
            // starts before the first revision.
            Some(next) if next.revision <= last.revision => return Ok(AtTime::Is(moment(time))),
            Some(_) => Unrecorded::Gap,
        };
        Ok(AtTime::After(moment(last.at), why))
    }

    /// Returns the first recorded state after `time`.
    fn next_after(&self, time: Timestamp) -> Option<Sight> {
        let logged = self.segments.iter().map(|(name, life)| Sight {
            at: name.since,
            revision: name.after.main(),
            life: *life,
            in_log: Some(name.life),
        });
        let backups = self.backups.iter().map(|backup| Sight {
            at: backup.at,
            revision: backup.revision,
            life: backup.life,
            in_log: None,
        });
        let later = logged.chain(backups).filter(|sight| sight.at > time);
        later.min_by_key(|sight| (sight.at, sight.revision))
    }

    /// Resolves a timestamp inside a segment. Between two reads of the change log, backups and the
    /// timestamps in objects narrow it down.
    fn within(
        &self,
        segment: &SegmentName,
        life: usize,
        time: Timestamp,
        prefixes: &[Vec<u8>],
    ) -> Result<Moment, TimelineError> {
        let history = History::of(vec![self.log.segment(segment)?]);
        let around = history.revisions_at(time);
        let begin = Mark {
            revision: segment.after.main(),
            at: segment.since,
        };
        let end = Mark {
            revision: segment.to.complete(),
            at: segment.until,
        };
        let (mut after, mut until) = (around.after.unwrap_or(begin), around.until.unwrap_or(end));
        let between = |mark: &Mark| (after.revision..=until.revision).contains(&mark.revision);
        let backups = self.backups.iter().filter(|backup| backup.life == life);
        let marks = backups.map(|backup| Mark {
            revision: backup.revision,
            at: backup.at,
        });
        let (before, later): (Vec<_>, Vec<_>) =
            marks.filter(between).partition(|mark| mark.at <= time);
        after = before.into_iter().chain([after]).max().unwrap_or(after);
        until = later.into_iter().chain([until]).min().unwrap_or(until);
        let exact = match after.revision < until.revision {
            true => last_until(&history, (after.revision, until.revision), time, prefixes)?,
            false => None,
        };
        let last = exact.unwrap_or(after);
        Ok(Moment {
            life,
            revision: last.revision,
            at: last.at.max(after.at),
        })
    }

    /// Returns the point in time of a revision, or `None` if the incarnation is not known to have
    /// reached it.
    pub fn at_revision(&self, life: usize, revision: i64) -> Result<Option<Moment>, TimelineError> {
        let of_life = || self.segments.iter().filter(|(_, of)| *of == life);
        let mut segments = of_life().rev();
        let segment =
            segments.find(|(name, _)| (name.after.main()..=name.to.main()).contains(&revision));
        let backups = || self.backups.iter().filter(|backup| backup.life == life);
        if let Some((name, _)) = segment {
            let history = History::of(vec![self.log.segment(name)?]);
            let around = history.time_of(revision);
            let exact = around.until.filter(|mark| mark.revision == revision);
            // Without an exact mark, use the preceding one or the timestamps in objects.
            let mark = exact.or(around.after);
            let from = mark.map_or(name.after.main(), |mark| mark.revision);
            let known = match exact {
                Some(_) => None,
                None => last_until(&history, (from, revision), Timestamp::MAX, &[])?,
            };
            let at = known.map(|known| known.at).into_iter();
            let at = at.chain([mark.map_or(name.since, |mark| mark.at)]).max();
            return Ok(at.map(|at| Moment { life, revision, at }));
        }
        let newest = backups().map(|backup| backup.revision).max();
        let before = backups().filter(|backup| backup.revision <= revision);
        let before = before.max_by_key(|backup| (backup.revision, backup.at));
        let before = before.filter(|_| newest.is_some_and(|newest| newest >= revision));
        Ok(before.map(|before| Moment {
            life,
            revision,
            at: before.at,
        }))
    }

    /// Returns the newest known point in time of an incarnation.
    pub fn newest_of(&self, life: usize) -> Option<Moment> {
        let backups = self.backups.iter().filter(|backup| backup.life == life);
        let backups = backups.map(|backup| (backup.revision, backup.at));
        let segments = self.segments.iter().filter(|(_, of)| *of == life);
        let segments = segments.map(|(name, _)| (name.to.complete(), name.until));
        let (revision, at) = backups.chain(segments).max()?;
        Some(Moment { life, revision, at })
    }
}
