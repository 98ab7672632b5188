//! Chooses the backup and the change log segments that hold the state at a point in time.

use super::error::StateViewError;
use change_log::{SegmentName, covered_until};
use repository::directory::Repository;
use repository::timeline::PointInTime;
use repository::timeline::UnwatchedPeriod;
use repository::timeline::time_lookup::TimeLookup;
use repository::timeline::{Timeline, TimelineBackup, TimelinePoint, UnknownStateReason};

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
    Unwatched(UnwatchedPeriod),
    /// The revision is the requested one, but the retained history does not tell its time.
    Undated,
}

/// Resolves `requested` to the requested state, or to the last known one before it.
pub(super) fn resolve_point(
    timeline: &Timeline,
    requested: PointInTime,
    scope: KeyScope<'_>,
    repository: &Repository,
) -> Result<(TimelinePoint, PointAccuracy), StateViewError> {
    let nothing = || StateViewError::NoHistory(repository.root().into());
    let running = timeline.running_incarnation().ok_or_else(nothing)?;
    let newest = timeline.newest_point(running).ok_or_else(nothing)?;
    match requested {
        PointInTime::Newest => Ok((newest, PointAccuracy::Exact)),
        PointInTime::Time(time) => match timeline.at_time(time, &scope.prefixes())? {
            TimeLookup::Found(point) => Ok((point, PointAccuracy::Exact)),
            TimeLookup::Unwatched(point, period) => Ok((point, PointAccuracy::Unwatched(period))),
            TimeLookup::After(point, reason) => Ok((point, PointAccuracy::Earlier(reason))),
            TimeLookup::Earlier { first: Some(first) } if repository.is_single_backup() => {
                Err(StateViewError::BeforeDownload { first })
            }
            TimeLookup::Earlier { first } => Err(StateViewError::TooEarly {
                requested: time.to_string(),
                first: first.ok_or_else(nothing)?,
            }),
        },
        PointInTime::Revision(target) if target > newest.revision => Err(StateViewError::TooNew {
            requested: target,
            newest: newest.revision,
        }),
        PointInTime::BeforeDeletion => Err(StateViewError::NoDeletion),
        PointInTime::Logged {
            incarnation,
            revision,
        } => {
            let number = timeline
                .incarnation_number(incarnation)
                .ok_or_else(nothing)?;
            let known = timeline.at_revision(number, Some(incarnation), revision)?;
            Ok((known.ok_or_else(nothing)?, PointAccuracy::Exact))
        }
        PointInTime::Revision(revision) => {
            Ok(match timeline.at_revision(running, None, revision)? {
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
    let logged = timeline.chunks_of(point);
    // If the log has a gap between a backup and the requested point, deletions are unknown.
    let is_covered = |backup: &&TimelineBackup| {
        let (low, high) = backup.revision_range(revision);
        low == high || logged.iter().any(|names| covered_until(names, low) >= high)
    };
    let usable = timeline.backups_for(point);
    let backups = || usable.iter().copied();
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

/// Returns whether there is only one history, and its log connects `revision` to a backup. Then
/// there is nothing to decide, and a query need not open every segment as a restore does.
pub(super) fn is_plainly_covered(timeline: &Timeline, revision: i64) -> bool {
    let chunks = timeline.log_chunks();
    let ([(_, names)], [_]) = (chunks.as_slice(), &timeline.incarnations()[..]) else {
        return false;
    };
    timeline.backups().iter().any(|backup| {
        let (low, high) = backup.revision_range(revision);
        covered_until(names, low) >= high
    })
}
