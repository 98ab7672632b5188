//! Chooses the backup and the change log segments that hold the state at a point in time.

use super::error::PastError;
use change_log::{IncarnationId, SegmentName, known_to};
use jiff::Timestamp;
use repository::timeline::at_time::AtTime;
use repository::timeline::{KnownBackup, Moment, Timeline, Unrecorded};
use std::path::Path;

/// The point in time that the user asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// The latest known state.
    Newest,
    Time(Timestamp),
    /// A revision of the current incarnation.
    Revision(i64),
    /// A revision of an incarnation as the change log identifies it.
    Logged {
        life: IncarnationId,
        revision: i64,
    },
}

/// The keys that a query reads.
#[derive(Debug, Clone, Copy)]
pub enum About<'a> {
    /// One key. The newest backup is read, because the change log's key index points into it.
    Key(&'a [u8]),
    /// All keys under these prefixes. Reading is faster the closer the backup is to the requested
    /// point.
    Prefixes(&'a [Vec<u8>]),
}

impl About<'_> {
    pub(super) fn key(&self) -> Vec<Vec<u8>> {
        match self {
            About::Key(key) => vec![key.to_vec()],
            About::Prefixes(_) => Vec::new(),
        }
    }

    pub(super) fn prefixes<'p>(&'p self, key: &'p [Vec<u8>]) -> &'p [Vec<u8>] {
        match self {
            About::Key(_) => key,
            About::Prefixes(prefixes) => prefixes,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Sources {
    pub(super) backup: KnownBackup,
    /// Ordered segments from a single incarnation in the log.
    pub(super) segments: Vec<SegmentName>,
}

/// Resolves `when` to the requested state, or to the last known one before it and the reason.
pub(super) fn moment(
    timeline: &Timeline,
    when: When,
    about: About<'_>,
    root: &Path,
) -> Result<(Moment, Option<Unrecorded>), PastError> {
    let nothing = || PastError::Nothing(root.into());
    let running = timeline.running().ok_or_else(nothing)?;
    let newest = timeline.newest_of(running).ok_or_else(nothing)?;
    match when {
        When::Newest => Ok((newest, None)),
        When::Time(time) => {
            let key = about.key();
            match timeline.at(time, about.prefixes(&key))? {
                // Use the newest state. Commands warn separately if the log is behind.
                AtTime::Is(moment) | AtTime::After(moment, Unrecorded::NotYet) => {
                    Ok((moment, None))
                }
                AtTime::After(moment, why) => Ok((moment, Some(why))),
                AtTime::Earlier { first } => Err(PastError::TooEarly {
                    wanted: time.to_string(),
                    first: first.ok_or_else(nothing)?,
                }),
            }
        }
        When::Revision(wanted) if wanted > newest.revision => Err(PastError::TooNew {
            wanted,
            newest: newest.revision,
        }),
        When::Logged { life, revision } => {
            let life = timeline.life_in_log(life).ok_or_else(nothing)?;
            let known = timeline.at_revision(life, revision)?;
            Ok((known.ok_or_else(nothing)?, None))
        }
        When::Revision(revision) => {
            let known = timeline.at_revision(running, revision)?;
            Ok((known.unwrap_or(Moment { revision, ..newest }), None))
        }
    }
}

/// Chooses the backup and segments to read. Returns `None` if no backup of that incarnation is
/// left.
pub(super) fn sources(timeline: &Timeline, moment: &Moment, about: About<'_>) -> Option<Sources> {
    let revision = moment.revision;
    let logged = timeline.logged(moment.life);
    // If the log has a gap between a backup and the requested point, deletions are unknown.
    let is_whole = |backup: &&KnownBackup| {
        let (low, high) = backup.between(revision);
        low == high || logged.iter().any(|names| known_to(names, low) >= high)
    };
    let of_life = || {
        let backups = timeline.backups().iter();
        backups.filter(|backup| backup.life == moment.life)
    };
    let later = || of_life().filter(|backup| backup.revision >= revision);
    let newest = match about {
        About::Key(_) => later().filter(is_whole).max_by_key(|backup| backup.at),
        About::Prefixes(_) => None,
    };
    let backup = newest
        .or_else(|| later().filter(is_whole).min_by_key(|one| one.revision))
        .or_else(|| of_life().filter(is_whole).max_by_key(|one| one.revision))
        .or_else(|| later().min_by_key(|one| one.revision))
        .or_else(|| of_life().max_by_key(|one| one.revision))?;
    let (low, high) = backup.between(revision);
    let end = match about {
        About::Key(_) => i64::MAX,
        About::Prefixes(_) => high,
    };
    let knows = |names: &&Vec<SegmentName>| known_to(names, low) >= high;
    let segments = logged.iter().find(knows).or(logged.last());
    let segments = segments.into_iter().flatten();
    let segments = segments.filter(|one| one.to.main() > low && one.after.main() <= end);
    Some(Sources {
        backup: backup.clone(),
        segments: segments.copied().collect(),
    })
}
