//! Fills a gap in the change log from a temporary snapshot of the member.
//!
//! The stream is read to its end, because etcd counts an aborted `Snapshot` call as a failed
//! request. The snapshot does not become a backup: after a mass deletion, extra backups would
//! displace the earlier ones sooner than scheduled.

use crate::error::BackupRunError;
use crate::reclaim_space::SpaceGuard;
use crate::settings::ChangeFeedSettings;
use crate::snapshot_source::defrag_detector::DefragmentationDetector;
use crate::snapshot_source::stream::StreamSource;
use crate::snapshot_writer::InitialContent;
use change_log::IngestStart;
use disk::progress::SharedMonitor;
use disk::regular_file::RegularFile;
use disk::{DiskWatchdog, durable_file};
use etcd_client::MemberClient;
use repository::change_log::ChangeLog;
use repository::change_log::ChangeLogError;
use repository::change_log::append::ChangeLogEnd;
use repository::change_log::writer::TEMP_PREFIX;
use repository::change_log::{ChangeLogWriter, IngestSummary, SnapshotClusterAndTime};
use repository::directory::Repository;
use std::io;
use std::path::PathBuf;

impl From<BackupRunError> for ChangeLogError {
    fn from(error: BackupRunError) -> Self {
        match error {
            BackupRunError::Stopped => ChangeLogError::Stopped,
            BackupRunError::DiskHang(hang) => ChangeLogError::DiskHang(hang),
            error => ChangeLogError::Snapshot {
                is_too_slow: matches!(error, BackupRunError::TooSlow { .. }),
                cause: Box::new(error),
            },
        }
    }
}

pub(super) struct CatchUpOutcome {
    pub(super) summary: IngestSummary,
    /// The revision of the snapshot.
    pub(super) revision: i64,
    pub(super) next: IngestStart,
    pub(super) end: ChangeLogEnd,
}

/// Removes a file when it is dropped. After a crash, the log's next writer removes it.
struct TempFileGuard(PathBuf);

impl Drop for TempFileGuard {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        // The disk may hang, and this runs on the thread that handles signals.
        let _ = std::thread::Builder::new().spawn(move || durable_file::remove_file(&path));
    }
}

/// A pending snapshot download that has passed the free space check.
pub(super) struct CatchUpSnapshot {
    defragmentation: DefragmentationDetector,
    space: SpaceGuard,
    db_bytes: u64,
    disk: DiskWatchdog,
}

impl CatchUpSnapshot {
    /// Runs the checks that could otherwise force the snapshot request to be canceled.
    pub(super) async fn prepare(
        repository: &Repository,
        settings: &ChangeFeedSettings,
        db_bytes: u64,
        disk: &DiskWatchdog,
    ) -> Result<Self, ChangeLogError> {
        let defragmentation = DefragmentationDetector::new(settings.data_dir.as_deref());
        if defragmentation.is_running().await {
            return Err(BackupRunError::Defragmentation.into());
        }
        let (repository, reserve_bytes) = (repository.clone(), settings.reserve_bytes);
        let check = move || {
            let space = SpaceGuard {
                reserve_bytes: repository.space()?.reserve_bytes(reserve_bytes),
                repository,
            };
            space.check_for(db_bytes).map(|()| space)
        };
        Ok(CatchUpSnapshot {
            defragmentation,
            space: disk.run("checking free space", check).await??,
            db_bytes,
            disk: disk.clone(),
        })
    }

    /// Takes the snapshot, and logs its changes through the writer that `lock` returns.
    pub(super) async fn read(
        self,
        member: &MemberClient,
        log: &ChangeLog,
        origin: SnapshotClusterAndTime,
        lock: impl FnOnce(&SharedMonitor) -> Result<ChangeLogWriter, ChangeLogError> + Send + 'static,
        monitor: &SharedMonitor,
    ) -> Result<CatchUpOutcome, ChangeLogError> {
        let source = StreamSource {
            member,
            expected_bytes: self.db_bytes,
            defragmentation: &self.defragmentation,
        };
        let name = format!("{TEMP_PREFIX}snapshot-{}", origin.at.as_nanosecond());
        let temporary = TempFileGuard(log.dir().join(name));
        let (path, disk) = (temporary.0.clone(), &self.disk);
        source
            .take(disk, &path, InitialContent::Empty, &self.space, monitor)
            .await?;
        let read = move |monitor: &SharedMonitor| {
            let file = RegularFile::open(&path).map_err(io::Error::other);
            let file = file.map_err(ChangeLogError::io("read", &path))?;
            // Locking unlinks the open file, along with any leftovers from a crash.
            let writer = lock(monitor)?;
            let staged = writer.stage(&file, &origin)?;
            let (revision, next) = staged.next.ok_or(ChangeLogError::MemberBehind)?;
            Ok(CatchUpOutcome {
                summary: writer.publish(staged)?,
                revision,
                next,
                end: writer.end()?,
            })
        };
        disk.run_with_progress("writing the change log", monitor, read)
            .await?
    }
}
