//! Selects the backup from which the change log of one incarnation reaches a revision.

use crate::error::RestoreError;
use crate::source::Source;
use change_log::{Database, History, known_to};
use jiff::Timestamp;
use std::path::PathBuf;

/// A backup that can be rolled forward.
#[derive(Debug, Clone)]
pub(super) struct Base {
    pub(super) path: PathBuf,
    pub(super) revision: i64,
    /// The time of the snapshot, or `None` if it has no metadata.
    pub(super) at: Option<Timestamp>,
}

/// Returns whether `history` continues the data in `base`.
fn is_continued(history: &History<'_>, base: &Base) -> Result<bool, RestoreError> {
    let source = Source::open(&base.path)?;
    let data = source.data();
    let damaged = |error: &dyn ToString| RestoreError::damaged(&source.path, error.to_string());
    let database = Database::open(&data).map_err(|error| damaged(&error))?;
    history
        .continues(&database)
        .map_err(|error| damaged(&error))
}

/// Returns the newest backup that `history` can roll forward to `revision`.
pub(super) fn leading_base<'b>(
    history: &History<'_>,
    bases: impl Iterator<Item = &'b Base>,
    revision: i64,
) -> Option<&'b Base> {
    let names = history.segments();
    let leads = |base: &&Base| {
        base.revision <= revision && known_to(names, base.revision).max(base.revision) >= revision
    };
    let mut bases: Vec<_> = bases.filter(leads).collect();
    bases.sort_by_key(|base| std::cmp::Reverse((base.revision, base.at)));
    // Skip corrupt backups, because an older one can reach the revision too.
    bases
        .into_iter()
        .find(|base| matches!(is_continued(history, base), Ok(true)))
}
