//! A snapshot from the file of the member's database, while the member only holds its transaction.
//!
//! The member begins to stream its database. Its first pages are the metas of a read transaction. While the stream is open, bbolt changes none
//! of the pages of this transaction, and its own stream is nothing but a copy of the file (etcd-io/bbolt: `tx.go`, `WriteTo`). So the stream
//! waits after its first pages, and everything else is read from the file here. Pages that are not of the transaction can change meanwhile.
//! They are free in the snapshot.
//!
//! The stream is then cancelled, which etcd counts as a failed request (see [`super::stream`]). No
//! way to end it early avoids that, so this source is used only on request.
//!
//! The file is only opened for reading and never locked: etcd holds a lock on it.
//!
//! A reflink of the live file is no better way. etcd then writes each page to a new place: after one backup of 9 GiB, its file was in 2,287
//! pieces instead of 3. It also cannot write while its file is cloned, which takes 20 µs for each piece.

use super::super::error::RunError;
use super::super::snapshot_writer::SnapshotWriter;
use super::super::space_guard::SpaceGuard;
use super::defragmentation::Defragmentation;
use super::{Source, Taken, allowed};
use crate::base_snapshot::Base;
use disk::Disk;
use disk::progress::{Monitor, SharedMonitor};
use disk::regular_file::LocalFile;
use etcd_client::channel::WINDOW_BYTES;
use etcd_client::{MemberClient, SnapshotStream};
use etcd_file::ReadAt;
use etcd_file::bolt::Bolt;
use etcd_file::new_cluster::Facts;
use policy::metadata::{Level, SnapshotSource};
use restore::database_facts::read_facts;
use ring::digest::{Context, SHA256};
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use text::hex::hex;
use tonic::codegen::Bytes;

/// Both metas, also with the largest pages.
const METAS_BYTES: usize = 128 << 10;
/// More than a member can have sent before it waits. Whoever receives more than this had an open transaction until then.
const SENT_AHEAD_BYTES: u64 = 2 * WINDOW_BYTES as u64;
/// The stream of a smaller database could end before the file is read.
pub(crate) const SMALLEST_DB_BYTES: u64 = 2 * SENT_AHEAD_BYTES;
/// etcd cannot write to its file during a read, on some filesystems.
const READ_BYTES: usize = 256 << 10;

/// The file of the member's database.
pub(crate) struct FileSource<'m> {
    pub(crate) db: PathBuf,
    /// The member whose database it should be.
    pub(crate) member: &'m MemberClient,
    pub(crate) member_id: u64,
    /// The size of the database.
    pub(crate) db_bytes: u64,
    /// Ends the reading, because the member would wait for it.
    pub(crate) defragmentation: &'m Defragmentation,
}

impl Source for FileSource<'_> {
    const KIND: SnapshotSource = SnapshotSource::File;

    async fn take(
        &self,
        disk: &Disk,
        path: &Path,
        base: Option<Arc<Base>>,
        space: &SpaceGuard,
        monitor: &SharedMonitor,
    ) -> Result<Taken, RunError> {
        let began = Instant::now();
        let (transaction, database) = self.begin(disk).await?;
        let ended = Ended::of(monitor);
        let watched: SharedMonitor = ended.clone();
        let (db, path, space) = (self.db.clone(), path.to_path_buf(), space.clone());
        let db_bytes = self.db_bytes;
        let mut copying =
            pin!(
                disk.run_watched("copying the database", &watched, move |monitor| {
                    let writer = SnapshotWriter::create(&path, db_bytes, base, space)?;
                    database.copy(&db, writer, began, &**monitor)
                })
            );
        let taken = tokio::select! {
            taken = &mut copying => taken??,
            () = self.defragmentation.begins() => {
                // First of all, the member must not wait, even if the disk hangs.
                drop(transaction);
                ended.is_ended.store(true, Ordering::Relaxed);
                let _ = copying.await;
                return Err(RunError::Defragmentation);
            }
        };
        transaction.was_open().await?;
        Ok(taken)
    }
}

impl FileSource<'_> {
    /// Begins a transaction of the member, and opens the database as it is in it.
    async fn begin(&self, disk: &Disk) -> Result<(Transaction, Database), RunError> {
        let (transaction, metas) = tokio::select! {
            begun = Transaction::begin(self.member) => begun?,
            () = self.defragmentation.begins() => return Err(RunError::Defragmentation),
        };
        let db = self.db.clone();
        let opening = move || {
            let database = Database::open(&db, metas)?;
            let facts = read_facts(&database, &db).map_err(|error| unusable(&db, error))?;
            Ok::<_, RunError>((database, facts))
        };
        let (database, facts) = disk.run("opening the database", opening).await??;
        self.check(&facts).await?;
        Ok((transaction, database))
    }

    fn unusable(&self, problem: String) -> RunError {
        unusable(&self.db, problem)
    }

    /// Whether it is the database of the member as it is now. A pod can see a directory that was moved away since it was started.
    async fn check(&self, facts: &Facts) -> Result<(), RunError> {
        let members = facts.membership.as_ref().map(|all| all.members.as_slice());
        let members = members.unwrap_or_default();
        let id = self.member_id;
        // A member that has just begun has written none yet.
        if !members.is_empty() && !members.iter().any(|member| member.id == id) {
            return Err(self.unusable(format!(
                "the file belongs to another cluster (member {id:x} is not in its member \
                 list); check --data-dir"
            )));
        }
        let found = facts.current_revision;
        let now = self.member.status().await?;
        let index = facts.consistent_index.unwrap_or_default();
        if found > now.revision || (now.applied_index > 0 && index > now.applied_index) {
            return Err(self.unusable(
                "the file contains newer data than the running etcd member. It may belong to \
                 another data directory or predate a restore. Check --data-dir"
                    .into(),
            ));
        }
        Ok(())
    }
}

/// The problem becomes a label of a metric, so it has no number that is another one in each run.
fn unusable(db: &Path, problem: impl ToString) -> RunError {
    RunError::UnusableFile {
        db: db.into(),
        problem: problem.to_string(),
    }
}

/// A read transaction of the member: a stream that waits.
struct Transaction {
    stream: SnapshotStream,
    received_bytes: u64,
}

impl Transaction {
    /// Returns the first bytes of the stream, too.
    async fn begin(member: &MemberClient) -> Result<(Self, Vec<u8>), RunError> {
        let mut begun = Transaction {
            stream: member.snapshot().await?,
            received_bytes: 0,
        };
        let mut metas = Vec::new();
        while metas.len() < METAS_BYTES {
            metas.extend_from_slice(&begun.next().await?);
        }
        Ok((begun, metas))
    }

    async fn next(&mut self) -> Result<Bytes, RunError> {
        let piece = self.stream.next().await?.ok_or_else(|| RunError::Cut {
            received_bytes: self.received_bytes,
            problem: "the database file had not been fully copied".into(),
        })?;
        self.received_bytes += piece.len() as u64;
        Ok(piece)
    }

    /// Proves that it was open until now: the member sends what it could not send before.
    async fn was_open(mut self) -> Result<(), RunError> {
        while self.received_bytes <= SENT_AHEAD_BYTES {
            self.next().await?;
        }
        Ok(())
    }
}

/// The database as a transaction sees it.
struct Database {
    metas: Vec<u8>,
    file: LocalFile,
}

impl Database {
    fn open(db: &Path, streamed: Vec<u8>) -> Result<Self, RunError> {
        let file = LocalFile::open(db).map_err(|error| unusable(db, error))?;
        let on_disk = Bolt::open(&file).map_err(|error| unusable(db, error))?;
        let newest = on_disk.meta().txid;
        let mut database = Database {
            metas: streamed,
            file,
        };
        let wanted = Bolt::open(&database).map_err(|error| unusable(db, error))?;
        let meta = wanted.meta();
        if newest < meta.txid {
            return Err(unusable(
                db,
                "the member is using a different, newer file; check --data-dir",
            ));
        }
        let bytes = 2 * meta.page_size as usize;
        database.metas.truncate(bytes);
        Ok(database)
    }

    /// Copies it into the new snapshot.
    fn copy(
        &self,
        db: &Path,
        mut writer: SnapshotWriter,
        began: Instant,
        monitor: &dyn Monitor,
    ) -> Result<Taken, RunError> {
        let bolt = Bolt::open(self).map_err(|error| unusable(db, error.to_string()))?;
        let data_bytes = bolt.logical_bytes();
        monitor.step("file", data_bytes);
        let allowed = allowed(data_bytes);
        let mut digest = Context::new(&SHA256);
        let mut waited_for_disk = Duration::ZERO;
        let mut buffer = vec![0; READ_BYTES];
        let mut at = 0;
        while at < data_bytes {
            let bytes = (READ_BYTES as u64).min(data_bytes - at);
            let piece = buffer.get_mut(..bytes as usize).unwrap_or_default();
            let read = self.read_exact_at(piece, at);
            read.map_err(|error| unusable(db, format!("at offset {at}: {error}")))?;
            digest.update(piece);
            let writing_since = Instant::now();
            writer.write(piece)?;
            waited_for_disk += writing_since.elapsed();
            at += bytes;
            if monitor.advance(bytes).is_break() {
                return Err(RunError::Stopped);
            }
            if began.elapsed() > allowed {
                return Err(RunError::TooSlow {
                    received_bytes: at,
                    took: began.elapsed(),
                    waited_for_disk,
                });
            }
        }
        let trailer = digest.clone().finish();
        writer.write(trailer.as_ref())?;
        digest.update(trailer.as_ref());
        let written = writer.finish()?;
        Ok(Taken {
            data_bytes,
            file_sha256: hex(digest.finish().as_ref()),
            written: Arc::new(written),
            verified: vec![Level::Trailer],
        })
    }
}

impl ReadAt for Database {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let streamed = usize::try_from(offset).ok();
        let streamed = streamed.and_then(|offset| self.metas.get(offset..));
        let streamed = streamed.unwrap_or_default();
        let (of_metas, rest) = buf.split_at_mut(streamed.len().min(buf.len()));
        of_metas.copy_from_slice(streamed.get(..of_metas.len()).unwrap_or_default());
        self.file
            .read_exact_at(rest, offset + of_metas.len() as u64)
    }

    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.file.size_bytes())
    }
}

/// Ends the work when the member must not wait for it.
struct Ended {
    monitor: SharedMonitor,
    is_ended: AtomicBool,
}

impl Ended {
    fn of(monitor: &SharedMonitor) -> Arc<Self> {
        Arc::new(Ended {
            monitor: monitor.clone(),
            is_ended: AtomicBool::new(false),
        })
    }
}

impl Monitor for Ended {
    fn step(&self, name: &'static str, total_bytes: u64) {
        self.monitor.step(name, total_bytes);
    }

    fn advance(&self, bytes: u64) -> ControlFlow<()> {
        if self.is_ended.load(Ordering::Relaxed) {
            ControlFlow::Break(())
        } else {
            self.monitor.advance(bytes)
        }
    }
}
