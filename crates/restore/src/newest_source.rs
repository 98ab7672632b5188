//! Finds the most recent state that `restore --newest` can recover without starting etcd.

use crate::error::RestoreError;
use crate::old_data_dir::StoppedMember;
use crate::options::ranking::{RecoverySource, best_recovery_option};
use crate::options::{BackupSelection, MemberFiles, RecoveryOptions};
use crate::plan::SourceCheckOptions;
use crate::restore_point::RestorePoint;
use disk::progress::ProgressMonitor;
use std::path::{Path, PathBuf};

/// `restore` never starts another program.
const NO_REPLAY: &str = "this requires starting etcd, which `restore` does not do; use \
    `etcd-lifeboat cluster-restore --newest` instead";

/// The source of the best recovery option.
pub struct NewestSource {
    /// A backup directory, or the database of the replaced member.
    pub path: PathBuf,
    pub point: Option<RestorePoint>,
    pub is_database: bool,
}

/// Lists the recovery options. `latest` is the backup that determines the incarnation, and
/// `replaced` holds the data and WAL directories of the member being replaced.
pub fn find_options(
    root: &Path,
    latest: Option<&Path>,
    replaced: Option<(&Path, Option<&Path>)>,
    accepted: SourceCheckOptions,
    monitor: &dyn ProgressMonitor,
) -> RecoveryOptions {
    let backups = BackupSelection {
        root,
        latest: latest.and_then(|path| path.file_name()?.to_str()),
        is_of_cluster: &|_| true,
    };
    let etcd = |_: &Path| Err(crate::RestoreError::not_replayed(NO_REPLAY));
    let member = replaced.map(|(data_dir, wal_dir)| MemberFiles {
        data_dir,
        wal_dir,
        etcd: &etcd,
    });
    RecoveryOptions::find(&backups, member.as_ref(), accepted, monitor)
}

/// Resolves the best of the `options` to its source. Returns `None` if none is usable.
pub fn select_source(
    options: &RecoveryOptions,
    root: &Path,
    replaced: Option<(&Path, Option<&Path>)>,
) -> Result<Option<NewestSource>, RestoreError> {
    let Some(chosen) = best_recovery_option(&options.all) else {
        return Ok(None);
    };
    let path = match (chosen.source.backup(), replaced) {
        (None, Some((data_dir, wal_dir))) => StoppedMember::salvage(data_dir, wal_dir)?.0.database,
        (backup, _) => root.join(backup.unwrap_or_default()),
    };
    let point = match (&chosen.source, chosen.revision) {
        (RecoverySource::BackupAndChangeLog { history, .. }, Some(revision)) => {
            Some(RestorePoint {
                repository: root.into(),
                life: *history,
                revision,
            })
        }
        _ => None,
    };
    Ok(Some(NewestSource {
        path,
        point,
        is_database: chosen.source.backup().is_none(),
    }))
}
