//! Takes a snapshot from the member's database file while the member holds a read transaction.
//!
//! A snapshot stream starts with the meta pages of a read transaction. While the stream is open,
//! bbolt does not modify that transaction's pages, and the stream is merely a copy of the file
//! (etcd-io/bbolt: `tx.go`, `WriteTo`). This source therefore pauses the stream after the meta
//! pages and reads the rest from the file. Pages outside the transaction can change meanwhile, but
//! they are free pages in the snapshot.
//!
//! The stream is then canceled, which etcd counts as a failed request (see [`super::stream`]). That
//! is unavoidable when ending it early, so this source is used only on request.
//!
//! The file is opened read-only and never locked, because etcd holds the lock.
//!
//! A reflink of the live file would be worse. It makes etcd's writes copy-on-write: one 9 GiB
//! backup took its file from 3 extents to 2,287. Cloning also blocks writes for 20 µs per extent.

use super::defrag_detector::DefragmentationDetector;
use super::{CapturedSnapshot, SnapshotProvider, stream_time_limit};
use crate::error::BackupRunError;
use crate::reclaim_space::SpaceGuard;
use crate::reflink_base::BaseSnapshot;
use crate::snapshot_writer::SnapshotWriter;
use disk::DiskWatchdog;
use disk::progress::{ProgressMonitor, SharedMonitor};
use disk::regular_file::RegularFile;
use etcd_client::channel::WINDOW_BYTES;
use etcd_client::{MemberClient, SnapshotStream};
use etcd_file::ReadAt;
use etcd_file::bolt::BoltFile;
use etcd_file::new_cluster::DatabaseInfo;
use policy::metadata::SnapshotSource;
use restore::rewrite_database::read_database_info;
use ring::digest::{Context, SHA256};
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use text::display::hex;
use tonic::codegen::Bytes;

/// Enough for both meta pages at the largest page size.
const META_PAGES_BYTES: usize = 128 << 10;
/// More than flow control lets a member send ahead. Receiving more than this shows that the
/// transaction was still open.
const MAX_IN_FLIGHT_BYTES: u64 = 2 * WINDOW_BYTES as u64;
/// The stream of a smaller database could end before the file is read.
pub(crate) const MIN_DB_BYTES: u64 = 2 * MAX_IN_FLIGHT_BYTES;
/// Reads are kept short, because on some filesystems they block etcd's writes.
const READ_BYTES: usize = 256 << 10;

pub(crate) struct FileSource<'m> {
    pub(crate) db: PathBuf,
    /// The member that is expected to own `db`.
    pub(crate) member: &'m MemberClient,
    pub(crate) member_id: u64,
    pub(crate) db_bytes: u64,
    /// Aborts the copy, because defragmentation would block on the transaction.
    pub(crate) defragmentation: &'m DefragmentationDetector,
}

impl SnapshotProvider for FileSource<'_> {
    const KIND: SnapshotSource = SnapshotSource::File;

    async fn take(
        &self,
        disk: &DiskWatchdog,
        path: &Path,
        base: Option<Arc<BaseSnapshot>>,
        space: &SpaceGuard,
        monitor: &SharedMonitor,
    ) -> Result<CapturedSnapshot, BackupRunError> {
        let start = Instant::now();
        let (transaction, database) = self.begin(disk).await?;
        let cancelable = Arc::new(CancelableMonitor {
            monitor: monitor.clone(),
            is_canceled: AtomicBool::new(false),
        });
        let copy_monitor: SharedMonitor = cancelable.clone();
        let (db, path, space) = (self.db.clone(), path.to_path_buf(), space.clone());
        let db_bytes = self.db_bytes;
        let copy = move |monitor: &SharedMonitor| {
            let writer = SnapshotWriter::create(&path, db_bytes, base, space)?;
            database.copy(&db, writer, start, &**monitor)
        };
        let mut copying = pin!(disk.run_with_progress("copying the database", &copy_monitor, copy));
        let captured = tokio::select! {
            captured = &mut copying => captured??,
            () = self.defragmentation.wait_for_start() => {
                // Release the member first, in case the disk hangs.
                drop(transaction);
                cancelable.is_canceled.store(true, Ordering::Relaxed);
                let _ = copying.await;
                return Err(BackupRunError::Defragmentation);
            }
        };
        transaction.confirm_still_open().await?;
        Ok(captured)
    }
}

impl FileSource<'_> {
    /// Starts a read transaction on the member, and opens the database as of that transaction.
    async fn begin(
        &self,
        disk: &DiskWatchdog,
    ) -> Result<(HeldTransaction, TransactionView), BackupRunError> {
        let (transaction, metas) = tokio::select! {
            held = HeldTransaction::begin(self.member) => held?,
            () = self.defragmentation.wait_for_start() => return Err(BackupRunError::Defragmentation),
        };
        let db = self.db.clone();
        let open = move || {
            let database = TransactionView::open(&db, metas)?;
            let info = read_database_info(&database, &db).map_err(|error| unusable(&db, error))?;
            Ok::<_, BackupRunError>((database, info))
        };
        let (database, info) = disk.run("opening the database", open).await??;
        self.check(&info).await?;
        Ok((transaction, database))
    }

    /// Checks that the file is the member's current database. A pod can still see a directory that
    /// was moved after the pod started.
    async fn check(&self, info: &DatabaseInfo) -> Result<(), BackupRunError> {
        let membership = info.membership.as_ref();
        let members = membership.map_or(&[][..], |membership| &membership.members);
        let id = self.member_id;
        // A newly started member has not written its member list yet.
        if !members.is_empty() && !members.iter().any(|member| member.id == id) {
            let problem = format!(
                "the file belongs to another cluster (member {id:x} is not in its member \
                 list); check --data-dir"
            );
            return Err(unusable(&self.db, problem));
        }
        let revision = info.current_revision;
        let status = self.member.status().await?;
        let index = info.consistent_index.unwrap_or_default();
        if revision > status.revision || (status.applied_index > 0 && index > status.applied_index)
        {
            return Err(unusable(
                &self.db,
                "the file contains newer data than the running etcd member. It may belong to \
                 another data directory or be left over from before a restore. Check --data-dir",
            ));
        }
        Ok(())
    }
}

/// `problem` becomes a metric label, so it must not contain numbers that vary between runs.
fn unusable(db: &Path, problem: impl ToString) -> BackupRunError {
    BackupRunError::UnusableFile {
        db: db.into(),
        problem: problem.to_string(),
    }
}

/// A read transaction on the member, held open by a paused snapshot stream.
struct HeldTransaction {
    stream: SnapshotStream,
    received_bytes: u64,
}

impl HeldTransaction {
    /// Starts the stream, and also returns its first bytes.
    async fn begin(member: &MemberClient) -> Result<(Self, Vec<u8>), BackupRunError> {
        let mut held = HeldTransaction {
            stream: member.snapshot().await?,
            received_bytes: 0,
        };
        let mut metas = Vec::new();
        while metas.len() < META_PAGES_BYTES {
            metas.extend_from_slice(&held.next().await?);
        }
        Ok((held, metas))
    }

    async fn next(&mut self) -> Result<Bytes, BackupRunError> {
        let chunk = self
            .stream
            .next()
            .await?
            .ok_or_else(|| BackupRunError::Truncated {
                received_bytes: self.received_bytes,
                problem: "the database file had not been fully copied yet".into(),
            })?;
        self.received_bytes += chunk.len() as u64;
        Ok(chunk)
    }

    /// Confirms that the transaction is still open by reading more than the member could send
    /// ahead.
    async fn confirm_still_open(mut self) -> Result<(), BackupRunError> {
        while self.received_bytes <= MAX_IN_FLIGHT_BYTES {
            self.next().await?;
        }
        Ok(())
    }
}

/// The database file, overlaid with the meta pages of a transaction.
struct TransactionView {
    metas: Vec<u8>,
    file: RegularFile,
}

impl TransactionView {
    fn open(db: &Path, streamed: Vec<u8>) -> Result<Self, BackupRunError> {
        let file = RegularFile::open(db).map_err(|error| unusable(db, error))?;
        let on_disk = BoltFile::open(&file).map_err(|error| unusable(db, error))?;
        let newest = on_disk.meta().txid;
        let mut database = TransactionView {
            metas: streamed,
            file,
        };
        let bolt = BoltFile::open(&database).map_err(|error| unusable(db, error))?;
        let meta = bolt.meta();
        if newest < meta.txid {
            return Err(unusable(
                db,
                "the file is older than the database that the member is using; check --data-dir",
            ));
        }
        let bytes = 2 * meta.page_size as usize;
        database.metas.truncate(bytes);
        Ok(database)
    }

    fn copy(
        &self,
        db: &Path,
        mut writer: SnapshotWriter,
        start: Instant,
        monitor: &dyn ProgressMonitor,
    ) -> Result<CapturedSnapshot, BackupRunError> {
        let bolt = BoltFile::open(self).map_err(|error| unusable(db, error))?;
        let data_bytes = bolt.logical_bytes();
        monitor.step("file", data_bytes);
        let time_limit = stream_time_limit(data_bytes);
        let mut digest = Context::new(&SHA256);
        let mut waited_for_disk = Duration::ZERO;
        let mut buffer = vec![0; READ_BYTES];
        let mut at = 0;
        while at < data_bytes {
            let bytes = (READ_BYTES as u64).min(data_bytes - at);
            let chunk = buffer.get_mut(..bytes as usize).unwrap_or_default();
            let read = self.read_exact_at(chunk, at);
            read.map_err(|error| unusable(db, format!("at offset {at}: {error}")))?;
            digest.update(chunk);
            let writing_since = Instant::now();
            writer.write(chunk)?;
            waited_for_disk += writing_since.elapsed();
            at += bytes;
            if monitor.advance(bytes).is_break() {
                return Err(BackupRunError::Stopped);
            }
            if start.elapsed() > time_limit {
                return Err(BackupRunError::TooSlow {
                    received_bytes: at,
                    took: start.elapsed(),
                    waited_for_disk,
                });
            }
        }
        let trailer = digest.clone().finish();
        writer.write(trailer.as_ref())?;
        digest.update(trailer.as_ref());
        let written = writer.finish()?;
        Ok(CapturedSnapshot {
            data_bytes,
            file_sha256: hex(digest.finish().as_ref()),
            written: Arc::new(written),
        })
    }
}

impl ReadAt for TransactionView {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let streamed = usize::try_from(offset).ok();
        let streamed = streamed.and_then(|offset| self.metas.get(offset..));
        let streamed = streamed.unwrap_or_default();
        let (head, rest) = buf.split_at_mut(streamed.len().min(buf.len()));
        head.copy_from_slice(streamed.get(..head.len()).unwrap_or_default());
        self.file.read_exact_at(rest, offset + head.len() as u64)
    }

    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.file.size_bytes())
    }
}

/// A monitor that can cancel the copy independently of the run.
struct CancelableMonitor {
    monitor: SharedMonitor,
    is_canceled: AtomicBool,
}

impl ProgressMonitor for CancelableMonitor {
    fn step(&self, name: &'static str, total_bytes: u64) {
        self.monitor.step(name, total_bytes);
    }

    fn advance(&self, bytes: u64) -> ControlFlow<()> {
        if self.is_canceled.load(Ordering::Relaxed) {
            ControlFlow::Break(())
        } else {
            self.monitor.advance(bytes)
        }
    }
}
