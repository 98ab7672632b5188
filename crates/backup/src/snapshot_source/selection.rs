//! Opens the member's database file, unless the snapshot has to be streamed.

use super::file_mismatch::file_copy_mismatch;
use crate::error::{BackupRunError, Result, abandon_copy};
use crate::settings::BackupRunSettings;
use disk::regular_file::RegularFile;
use etcd_client::MemberStatus;
use policy::source_selection::{SourceSetting, StreamReason, is_known_version};
use repository::directory::Repository;
use restore::DB_FILE;
use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

/// A member that does not commit for this long is idle. Only a commit shows that the file is in use.
pub(crate) const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) enum Source<F> {
    File(F),
    Stream(StreamReason),
}

/// The file is opened read-only and never locked, because etcd holds the lock.
pub(crate) fn select_source(
    settings: &BackupRunSettings,
    status: &MemberStatus,
    repository: &Repository,
    is_first_of_day: bool,
) -> Result<Source<(PathBuf, File)>> {
    if let Err(reason) = settings.source.check(status.db_bytes) {
        return Ok(Source::Stream(reason));
    }
    let db = match &settings.data_dir {
        Some(dir) => dir.join(DB_FILE),
        None if settings.source == SourceSetting::File => {
            return Err(BackupRunError::UnusableFile {
                db: DB_FILE.into(),
                problem: "the member's data directory is unknown; specify it with --data-dir"
                    .into(),
            });
        }
        None => return Ok(Source::Stream(StreamReason::NoDataDir)),
    };
    let file = RegularFile::open(&db)
        .map_err(|error| abandon_copy(StreamReason::Unreadable, error))?
        .into_file();
    let modified = file.metadata().and_then(|metadata| metadata.modified());
    let is_idle = modified.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > COMMIT_TIMEOUT));
    let obstacles = [
        (
            file_copy_mismatch(repository).is_some(),
            StreamReason::Disabled,
        ),
        (
            !is_known_version(&status.version),
            StreamReason::Unsupported,
        ),
        (!os::storage::is_local(&db), StreamReason::NotLocal),
        (status.leader == 0, StreamReason::NoQuorum),
        (is_first_of_day, StreamReason::Daily),
        (is_idle, StreamReason::Idle),
    ];
    Ok(match obstacles.into_iter().find(|(applies, _)| *applies) {
        Some((_, reason)) => Source::Stream(reason),
        None => Source::File((db, file)),
    })
}
