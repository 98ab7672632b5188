//! Fills a gap in the change log from a temporary snapshot of the member.
//!
//! The stream is read to its end, because etcd counts an aborted `Snapshot` call as a failed
//! request. The snapshot does not become a backup: after a mass deletion, extra backups would
//! displace the earlier ones sooner than scheduled.

use super::settings::FollowSettings;
use crate::error::RunError;
use crate::source::Source;
use crate::source::defragmentation::Defragmentation;
use crate::source::stream::StreamSource;
use crate::space_guard::SpaceGuard;
use change_log::Start;
use disk::progress::SharedMonitor;
use disk::regular_file::LocalFile;
use disk::{Disk, durable_file};
use etcd_client::MemberClient;
use repository::change_log::ChangeLog;
use repository::change_log::ChangeLogError;
use repository::change_log::append::End;
use repository::change_log::writer::NEW;
use repository::change_log::{Reading, Taken, Writer};
use repository::directory::Repository;
use std::io;
use std::path::PathBuf;

impl From<RunError> for ChangeLogError {
    fn from(error: RunError) -> Self {
        match error {
            RunError::Stopped => ChangeLogError::Stopped,
            RunError::DiskHangs(hangs) => ChangeLogError::DiskHangs(hangs),
            error => ChangeLogError::Snapshot {
                is_too_slow: matches!(error, RunError::TooSlow { .. }),
                cause: Box::new(error),
            },
        }
    }
}

/// The state of the log after it has read a snapshot.
pub(super) struct CaughtUp {
    pub(super) taken: Taken,
    /// The revision of the snapshot.
    pub(super) revision: i64,
    pub(super) next: Start,
    pub(super) end: End,
}

/// Removes a file when it is dropped. After a crash, the log's next writer removes it.
struct Temporary(PathBuf);

impl Drop for Temporary {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        // The disk may hang, and this runs on the thread that handles signals.
        let _ = std::thread::Builder::new().spawn(move || durable_file::remove_file(&path));
    }
}

/// A pending snapshot download that has passed the free space check.
pub(super) struct Download {
    defragmentation: Defragmentation,
    space: SpaceGuard,
    db_bytes: u64,
    disk: Disk,
}

impl Download {
    /// Runs the checks that could otherwise force the snapshot request to be canceled.
    pub(super) async fn prepare(
        repository: &Repository,
        settings: &FollowSettings,
        db_bytes: u64,
        disk: &Disk,
    ) -> Result<Self, ChangeLogError> {
        let defragmentation = Defragmentation::of(settings.data_dir.as_deref());
        if defragmentation.is_running().await {
            return Err(RunError::Defragmentation.into());
        }
        let (repository, reserve_bytes) = (repository.clone(), settings.reserve_bytes);
        let check = move || {
            let space = SpaceGuard {
                reserve_bytes: repository.space()?.reserve_bytes(reserve_bytes),
                repository,
            };
            space.check_for(db_bytes).map(|()| space)
        };
        Ok(Download {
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
        reading: Reading,
        lock: impl FnOnce(&SharedMonitor) -> Result<Writer, ChangeLogError> + Send + 'static,
        monitor: &SharedMonitor,
    ) -> Result<CaughtUp, ChangeLogError> {
        let source = StreamSource {
            member,
            expected_bytes: self.db_bytes,
            defragmentation: &self.defragmentation,
        };
        let name = format!("{NEW}snapshot-{}", reading.at.as_nanosecond());
        let temporary = Temporary(log.dir().join(name));
        let (path, disk) = (temporary.0.clone(), &self.disk);
        source.take(disk, &path, None, &self.space, monitor).await?;
        let read = move |monitor: &SharedMonitor| {
            let file = LocalFile::open(&path).map_err(io::Error::other);
            let file = file.map_err(ChangeLogError::io("read", &path))?;
            // Locking unlinks the open file, along with any leftovers from a crash.
            let writer = lock(monitor)?;
            let staged = writer.stage(&file, &reading)?;
            let (revision, next) = staged.next.ok_or(ChangeLogError::MemberBehind)?;
            Ok(CaughtUp {
                taken: writer.publish(staged)?,
                revision,
                next,
                end: writer.end()?,
            })
        };
        disk.run_watched("writing the change log", monitor, read)
            .await?
    }
}
