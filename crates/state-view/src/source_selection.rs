//! Chooses the backup and the change log segments that hold the state at a point in time.

use super::error::StateViewError;
use change_log::{IncarnationId, SegmentName, covered_until};
use jiff::Timestamp;
use repository::directory::Repository;
use repository::timeline::time_lookup::TimeLookup;
use repository::timeline::{Timeline, TimelineBackup, TimelinePoint, UnknownStateReason};

/// The point in time that the user asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestedPoint {
    /// The latest known state.
    Newest,
    Time(Timestamp),
    /// A revision of the current incarnation.
    Revision(i64),
    /// A revision of an incarnation as the change log identifies it.
    Logged {
        incarnation: IncarnationId,
        revision: i64,
    },
}

/// The keys that a query reads.
#[derive(Debug, Clone, Copy)]
pub enum KeyScope<'a> {
    /// One key. The newest backup is read, because the change log's key index points into it.
    Key(&'a [u8]),
    /// All keys under these prefixes. Reading is faster the closer the backup is to the requested
    /// point.
    Prefixes(&'a [Vec<u8>]),
}

impl KeyScope<'_> {
    pub(super) fn prefixes(&self) -> Vec<Vec<u8>> {
        match self {
            KeyScope::Key(key) => vec![key.to_vec()],
            KeyScope::Prefixes(prefixes) => prefixes.to_vec(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct StateSources {
    pub(super) backup: TimelineBackup,
    /// Ordered segments from a single incarnation in the log.
    pub(super) segments: Vec<SegmentName>,
}

/// How closely a resolved point matches the request.
pub(super) enum PointAccuracy {
    Exact,
    /// The requested state is unknown, so this is the last known state before it.
    Earlier(UnknownStateReason),
    /// The revision is the requested one, but the retained history does not tell its time.
    Undated,
}

/// Resolves `requested` to the requested state, or to the last known one before it.
pub(super) fn resolve_point(
    timeline: &Timeline,
    requested: RequestedPoint,
    scope: KeyScope<'_>,
    repository: &Repository,
) -> Result<(TimelinePoint, PointAccuracy), StateViewError> {
    let nothing = || StateViewError::NoHistory(repository.root().into());
    let running = timeline.running_incarnation().ok_or_else(nothing)?;
    let newest = timeline.newest_point(running).ok_or_else(nothing)?;
    match requested {
        RequestedPoint::Newest => Ok((newest, PointAccuracy::Exact)),
        RequestedPoint::Time(time) => {
            match timeline.at_time(time, &scope.prefixes())? {
                TimeLookup::After(
                    TimelinePoint { at, revision, .. },
                    UnknownStateReason::NotYet,
                ) if repository.is_single_backup() => {
                    Err(StateViewError::AfterDownload { at, revision })
                }
                // Use the newest state. Commands warn separately if the log is behind.
                TimeLookup::Found(point) | TimeLookup::After(point, UnknownStateReason::NotYet) => {
                    Ok((point, PointAccuracy::Exact))
                }
                TimeLookup::After(point, reason) => Ok((point, PointAccuracy::Earlier(reason))),
                TimeLookup::Earlier { first } => Err(StateViewError::TooEarly {
                    requested: time.to_string(),
                    first: first.ok_or_else(nothing)?,
                }),
            }
        }
        RequestedPoint::Revision(target) if target > newest.revision => {
            Err(StateViewError::TooNew {
                requested: target,
                newest: newest.revision,
            })
        }
        RequestedPoint::Logged {
            incarnation,
            revision,
        } => {
            let incarnation = timeline
                .incarnation_number(incarnation)
                .ok_or_else(nothing)?;
            let known = timeline.at_revision(incarnation, revision)?;
            Ok((known.ok_or_else(nothing)?, PointAccuracy::Exact))
        }
        RequestedPoint::Revision(revision) => {
            Ok(match timeline.at_revision(running, revision)? {
                Some(point) => (point, PointAccuracy::Exact),
                None => (TimelinePoint { revision, ..newest }, PointAccuracy::Undated),
            })
        }
    }
}

/// Chooses the backup and segments to read. Returns `None` if no backup of that incarnation is
/// left.
pub(super) fn choose_sources(
    timeline: &Timeline,
    point: &TimelinePoint,
    scope: KeyScope<'_>,
) -> Option<StateSources> {
    let revision = point.revision;
    let logged = timeline.incarnation_chunks(point.incarnation);
    // If the log has a gap between a backup and the requested point, deletions are unknown.
    let is_covered = |backup: &&TimelineBackup| {
        let (low, high) = backup.revision_range(revision);
        low == high || logged.iter().any(|names| covered_until(names, low) >= high)
    };
    let backups = || timeline.backups_in(point.incarnation);
    let later = || backups().filter(|backup| backup.revision >= revision);
    let newest = match scope {
        KeyScope::Key(_) => later().filter(is_covered).max_by_key(|backup| backup.at),
        KeyScope::Prefixes(_) => None,
    };
    let backup = newest
        .or_else(|| later().filter(is_covered).min_by_key(|item| item.revision))
        .or_else(|| {
            backups()
                .filter(is_covered)
                .max_by_key(|item| item.revision)
        })
        .or_else(|| later().min_by_key(|item| item.revision))
        .or_else(|| backups().max_by_key(|item| item.revision))?;
    let (low, high) = backup.revision_range(revision);
    let end = match scope {
        KeyScope::Key(_) => i64::MAX,
        KeyScope::Prefixes(_) => high,
    };
    let covers = |names: &&Vec<SegmentName>| covered_until(names, low) >= high;
    let segments = logged.iter().find(covers).or(logged.last());
    let segments = segments.into_iter().flatten();
    let segments = segments.filter(|item| item.to.main() > low && item.after.main() <= end);
    Some(StateSources {
        backup: backup.clone(),
        segments: segments.copied().collect(),
    })
}
