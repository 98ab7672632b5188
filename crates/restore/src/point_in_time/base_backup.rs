//! Selects the backup from which the change log of one incarnation reaches a revision.

use crate::source::RestoreSource;
use change_log::{LogHistory, covered_until};
use jiff::Timestamp;
use std::path::PathBuf;

/// A backup that can be rolled forward.
#[derive(Debug, Clone)]
pub(super) struct BaseBackup {
    pub(super) path: PathBuf,
    pub(super) revision: i64,
    /// The time of the snapshot, or `None` if it has no metadata.
    pub(super) at: Option<Timestamp>,
}

/// Returns the newest backup that `history` can roll forward to `revision`.
pub(super) fn select_base_backup<'b>(
    history: &LogHistory<'_>,
    bases: impl Iterator<Item = &'b BaseBackup>,
    revision: i64,
) -> Option<&'b BaseBackup> {
    let names = history.segments();
    let reaches_target = |base: &&BaseBackup| {
        base.revision <= revision
            && covered_until(names, base.revision).max(base.revision) >= revision
    };
    let mut bases: Vec<_> = bases.filter(reaches_target).collect();
    bases.sort_by_key(|base| std::cmp::Reverse((base.revision, base.at)));
    // Skip corrupt backups, because an older one can reach the revision too.
    bases.into_iter().find(|base| {
        let source = RestoreSource::open(&base.path);
        source.is_ok_and(|source| source.is_continued_by(history).unwrap_or(false))
    })
}
