//! One life of the cluster in the change log: from which backup the log leads to a revision.

use crate::error::RestoreError;
use crate::source::Source;
use change_log::{Database, History, known_to};
use jiff::Timestamp;
use std::path::PathBuf;

/// A backup from which a later moment can be restored.
#[derive(Debug, Clone)]
pub(super) struct Base {
    pub(super) path: PathBuf,
    pub(super) revision: i64,
    /// When its snapshot was taken. `None` for a snapshot without a record.
    pub(super) at: Option<Timestamp>,
}

/// Whether the log of a life of the cluster continues a backup.
fn is_continued(history: &History<'_>, base: &Base) -> Result<bool, RestoreError> {
    let source = Source::open(&base.path)?;
    let data = source.data();
    let damaged = |error: &dyn ToString| RestoreError::damaged(&source.path, error.to_string());
    let database = Database::open(&data).map_err(|error| damaged(&error))?;
    history
        .continues(&database)
        .map_err(|error| damaged(&error))
}

/// The newest backup from which the log leads to a revision.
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
    // One that is damaged is left out: an older one leads there, too.
    bases
        .into_iter()
        .find(|base| matches!(is_continued(history, base), Ok(true)))
}
