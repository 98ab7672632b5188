//! Finds the most recent state that `restore --newest` can recover without starting etcd.

use crate::caveat::Caveat;
use crate::error::RestoreError;
use crate::plan::SourceCheckOptions;
use crate::recovery_options::ranking::{RecoveryOptionSource, best_recovery_option};
use crate::recovery_options::{CandidateBackupFilter, MemberRecoveryFiles, RecoveryOptions};
use crate::recovery_target::PointInTimeRevision;
use crate::stopped_member_state::StoppedMemberState;
use disk::progress::ProgressMonitor;
use std::path::{Path, PathBuf};

/// `restore` never starts another program.
const NO_REPLAY: &str = "this requires starting etcd, which `restore` does not do; use \
    `etcd-lifeboat cluster-restore --newest` instead";

/// The source of the best recovery option.
pub struct NewestRestoreSource {
    /// A backup directory, or the database of the replaced member.
    pub path: PathBuf,
    pub point: Option<PointInTimeRevision>,
    pub is_database: bool,
    pub caveats: Vec<Caveat>,
}

/// Lists the recovery options. `latest` is the backup that determines the incarnation, and
/// `replaced` holds the data and WAL directories of the member being replaced.
pub fn find_options(
    root: &Path,
    latest: Option<&Path>,
    replaced: Option<(&Path, Option<&Path>)>,
    checks: SourceCheckOptions,
    monitor: &dyn ProgressMonitor,
) -> RecoveryOptions {
    let backups = CandidateBackupFilter {
        root,
        latest: latest.and_then(|path| path.file_name()?.to_str()),
        is_same_cluster: &|_| true,
    };
    let etcd = |_: &Path| Err(crate::RestoreError::not_replayed(NO_REPLAY));
    let member = replaced.map(|(data_dir, wal_dir)| MemberRecoveryFiles {
        data_dir,
        wal_dir,
        etcd: &etcd,
    });
    RecoveryOptions::find(&backups, member.as_ref(), checks, monitor)
}

/// Resolves the best of the `options` to its source. Returns `None` if none is usable.
pub fn select_source(
    options: &RecoveryOptions,
    root: &Path,
    replaced: Option<(&Path, Option<&Path>)>,
) -> Result<Option<NewestRestoreSource>, RestoreError> {
    let Some(chosen) = best_recovery_option(&options.all) else {
        return Ok(None);
    };
    let path = match (chosen.source.backup(), replaced) {
        (None, Some((data_dir, wal_dir))) => {
            StoppedMemberState::salvage(data_dir, wal_dir)?.0.database
        }
        (backup, _) => root.join(backup.unwrap_or_default()),
    };
    let point = match (&chosen.source, chosen.revision) {
        (
            RecoveryOptionSource::BackupAndChangeLog {
                history,
                is_downloaded,
                ..
            },
            Some(revision),
        ) => Some(PointInTimeRevision {
            repository: if *is_downloaded {
                path.clone()
            } else {
                root.into()
            },
            incarnation: *history,
            revision,
        }),
        _ => None,
    };
    Ok(Some(NewestRestoreSource {
        path,
        point,
        caveats: chosen.caveats.clone(),
        is_database: chosen.source.backup().is_none(),
    }))
}
