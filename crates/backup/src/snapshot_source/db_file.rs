//! Takes a snapshot from the member's database file. [`etcd_file::live_copy`] shows that the copy is
//! one transaction, and this module that the transaction is the member's current state.
//!
//! A reflink of the live file would be worse. It makes etcd's writes copy-on-write: one 9 GiB
//! backup took its file from 3 extents to 2,287. Cloning also blocks writes for 20 µs per extent.

use super::CapturedSnapshot;
use crate::error::{BackupRunError, Result, abandon_copy, check_not_stopped};
use crate::persistent_state::PersistentRunState;
use crate::snapshot_writer::SnapshotWriter;
use disk::progress::ProgressMonitor;
use disk::scratch_file;
use etcd_client::MemberStatus;
use etcd_file::ReadAt;
use etcd_file::bolt::{Bitmap, BoltFile};
use etcd_file::live_copy::{
    CompactionMarkers, LiveCopy, LiveCopyError, PreparedCopy, UnprovenPages,
};
use etcd_file::new_cluster::DatabaseInfo;
use policy::source_selection::StreamReason;
use repository::directory::LockedRepository;
use restore::rewrite_database::read_database_info;
use ring::digest::{Context, SHA256};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use text::display::hex;

const COMPACTION_TIMEOUT: Duration = Duration::from_secs(120);
const COMPACTION_POLL_INTERVAL: Duration = Duration::from_millis(200);
const COMMIT_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A database file that is ready for a transaction to be captured.
pub(crate) struct PreparedFile {
    db: PathBuf,
    prepared: PreparedCopy<File, File>,
}

impl PreparedFile {
    /// Waits for the end of any compaction, then reads the whole file.
    pub(crate) fn new(
        db: PathBuf,
        file: File,
        repository: &LockedRepository,
        monitor: &dyn ProgressMonitor,
    ) -> Result<Self> {
        // etcd may be waiting for the same disk.
        os::storage::disable_readahead(&file);
        monitor.step("prepare", file.size_bytes().unwrap_or_default());
        wait_for_compaction(&file, repository, monitor)?;
        let scratch = scratch_file::create_file(repository.root())
            .map_err(|error| abandon_copy(StreamReason::NoScratchFile, error))?;
        let prepared = PreparedCopy::new(file, scratch, &mut |bytes| monitor.advance(bytes))?;
        Ok(PreparedFile { db, prepared })
    }

    /// Returns whether the member commits within `timeout`. A commit includes everything that the
    /// member had applied when this was called (etcd-io/etcd: `server/storage/backend/batch_tx.go`).
    pub(crate) fn wait_for_commit(&self, timeout: Duration) -> Result<bool> {
        let newest = || {
            BoltFile::open(self.prepared.file())
                .ok()
                .map(|bolt| bolt.meta().txid)
        };
        let (start, before) = (Instant::now(), newest());
        while start.elapsed() < timeout {
            std::thread::sleep(COMMIT_POLL_INTERVAL);
            if before.is_some() && newest() > before {
                return Ok(true);
            }
            ensure_not_replaced(self.prepared.file(), &self.db)?;
        }
        Ok(false)
    }

    pub(crate) fn capture(self) -> Result<CapturedFile> {
        let live = self.prepared.capture()?;
        // After a snapshot from the leader, etcd commits once more to the replaced file, and stores
        // the new Raft index with the old keys (`applySnapshot` in `server/etcdserver/server.go`).
        ensure_not_replaced(live.file(), &self.db)?;
        let info = read_database_info(&live.view(), &self.db)
            .map_err(|error| abandon_copy(StreamReason::Unsupported, error))?;
        Ok(CapturedFile { live, info })
    }
}

fn ensure_not_replaced(file: &File, db: &Path) -> Result<()> {
    if os::node::is_same_file(file, db).unwrap_or(false) {
        return Ok(());
    }
    Err(abandon_copy(
        StreamReason::Interrupted,
        format!("{} was replaced", db.display()),
    ))
}

fn wait_for_compaction(
    file: &File,
    repository: &LockedRepository,
    monitor: &dyn ProgressMonitor,
) -> Result<()> {
    let (start, stalled) = (
        Instant::now(),
        PersistentRunState::load(repository).stalled_compaction,
    );
    loop {
        let is_late = start.elapsed() > COMPACTION_TIMEOUT;
        match CompactionMarkers::read(file) {
            Ok(markers) if !markers.is_compacting() => return Ok(()),
            Ok(markers) if is_late || stalled == Some(markers) => {
                // If this fails, the next run merely waits again.
                let _ = PersistentRunState::update(repository, |state| {
                    state.stalled_compaction = Some(markers)
                });
                return Err(abandon_copy(
                    StreamReason::Compacting,
                    format!("it started more than {}s ago", COMPACTION_TIMEOUT.as_secs()),
                ));
            }
            Ok(_) => {}
            Err(error) => return Err(LiveCopyError::from(error).into()),
        }
        check_not_stopped(monitor)?;
        std::thread::sleep(COMPACTION_POLL_INTERVAL);
    }
}

/// A transaction of the database file.
pub(crate) struct CapturedFile {
    live: LiveCopy<File, File>,
    info: DatabaseInfo,
}

impl CapturedFile {
    /// Checks the transaction against the cluster's revision before it, and the member's status
    /// after it.
    pub(crate) fn check_owner(&self, agreed: i64, status: &MemberStatus) -> Result<()> {
        let mut members = self
            .info
            .membership
            .iter()
            .flat_map(|membership| &membership.members);
        let problem = if !members.any(|member| member.id == status.member_id) {
            "the member is not in its member list"
        } else if self.info.current_revision < agreed {
            "it lacks writes that the member has acknowledged"
        } else if self.info.current_revision > status.revision
            || self.info.consistent_index > Some(status.applied_index)
        {
            "it has newer data than the member"
        } else {
            return Ok(());
        };
        Err(abandon_copy(
            StreamReason::OtherFile,
            format!("{problem}; check --data-dir"),
        ))
    }

    pub(crate) fn copy(
        self: Arc<Self>,
        mut writer: SnapshotWriter,
        monitor: &dyn ProgressMonitor,
    ) -> Result<(CapturedSnapshot, CopiedFile)> {
        let data_bytes = self.live.size_bytes();
        monitor.step("file", data_bytes);
        let mut digest = Context::new(&SHA256);
        let unproven = self.live.copy(|chunk| {
            digest.update(chunk);
            writer.write(chunk)?;
            if monitor.advance(chunk.len() as u64).is_break() {
                return Err(BackupRunError::Stopped);
            }
            Ok(())
        })?;
        enforce(self.live.confirm())?;
        let trailer = digest.clone().finish();
        writer.write(trailer.as_ref())?;
        digest.update(trailer.as_ref());
        let snapshot = CapturedSnapshot {
            data_bytes,
            file_sha256: hex(digest.finish().as_ref()),
            written: Arc::new(writer.finish()?),
        };
        Ok((
            snapshot,
            CopiedFile {
                source: self,
                unproven,
            },
        ))
    }
}

/// What verification needs to know about a copy.
pub(crate) struct CopiedFile {
    source: Arc<CapturedFile>,
    unproven: UnprovenPages,
}

impl CopiedFile {
    pub(crate) fn cached<'c>(&'c self, copy: &'c dyn ReadAt) -> impl ReadAt + 'c {
        self.source.live.as_cache_of(copy, &self.unproven)
    }

    pub(crate) fn check_used_pages(&self, used_pages: &Bitmap) -> Result<()> {
        enforce(self.unproven.ensure_unused(used_pages))
    }
}

/// Debug builds can ignore the checks of a copy, to show that the soak test depends on them.
fn enforce(check: Result<(), LiveCopyError>) -> Result<()> {
    if cfg!(debug_assertions) && std::env::var_os("LIFEBOAT_TEST_SKIP_COPY_CHECKS").is_some() {
        return Ok(());
    }
    Ok(check?)
}
