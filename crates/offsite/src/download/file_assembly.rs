//! Writes a file whose pieces arrive in any order, and concurrently hashes it from the start.
//!
//! A snapshot is also verified as early as possible. It is read back from the disk during the
//! download, and its pages and records are checked while hashing and reading back catch up.

use crate::download::error::FetchError;
use crate::download::packs::PackProgress;
use crate::format::{PackExtent, UNIT_BYTES, without_trailer};
use crate::upload_state::{UNUSED, UnitHashKey};
use disk::durable_file;
use disk::progress::{ProgressMonitor, run_concurrently};
use etcd_file::ProgressCallback;
use os::fs::FileExt;
use repository::directory::block_hashes::BlockHasher;
use repository::verify::read_back::ReadBackBlocks;
use repository::verify::snapshot::{DatabaseCheck, EarlyChecks, VerifyLevel};
use ring::digest::{Context, SHA256};
use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use text::display::hex;

/// Frequent syncs keep the disk responsive for other processes.
const SYNC_INTERVAL_BYTES: u64 = 8 << 20;
/// How much is hashed at once. A multiple of the unit size.
const CHUNK_BYTES: usize = 256 << 10;
/// One chunk is read while others are hashed.
const MAX_CHUNKS_IN_FLIGHT: usize = 8;

pub(crate) struct IncomingFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    unsynced_bytes: AtomicU64,
}

/// The hashes of a complete file.
pub(crate) struct DownloadedFileHashes {
    /// The hash that the manifest records.
    pub(crate) hash: String,
    pub(crate) sha256: String,
    /// The block hashes of a snapshot.
    pub(crate) blocks: Option<Vec<u8>>,
}

impl IncomingFile {
    /// Creates the file and reserves its space, so that a full disk is noticed before downloading.
    pub(crate) fn create(path: PathBuf, bytes: u64) -> Result<Self, FetchError> {
        let created = durable_file::create(&path).and_then(|created| {
            durable_file::preallocate(&created, bytes)?;
            durable_file::set_len(&created, bytes)?;
            Ok(created)
        });
        Ok(IncomingFile {
            file: created.map_err(write_error(&path))?,
            path,
            bytes,
            unsynced_bytes: AtomicU64::new(0),
        })
    }

    pub(crate) fn write(&self, unit: u64, bytes: &[u8]) -> Result<(), FetchError> {
        let start = unit * UNIT_BYTES as u64;
        let length = self.bytes.saturating_sub(start).min(bytes.len() as u64);
        let bytes = bytes.get(..length as usize).unwrap_or_default();
        let io_error = write_error(&self.path);
        durable_file::write_at(&self.file, bytes, start).map_err(&io_error)?;
        let unsynced_bytes = self.unsynced_bytes.fetch_add(length, Ordering::Relaxed) + length;
        if unsynced_bytes >= SYNC_INTERVAL_BYTES {
            self.unsynced_bytes.store(0, Ordering::Relaxed);
            durable_file::sync_data(&self.file).map_err(&io_error)?;
        }
        Ok(())
    }

    /// Waits for a file other than the snapshot, and hashes and syncs it.
    pub(crate) fn finish(
        &self,
        hash_key: UnitHashKey,
        extents: &[PackExtent],
        packs: &mut PackProgress<'_>,
    ) -> Result<DownloadedFileHashes, FetchError> {
        announce_prefix(extents, packs, [])?;
        self.hash_and_sync(hash_key, extents, false, |_| packs.report_progress(0))
    }

    /// Hashes and checks a snapshot as its data arrives, appends its SHA-256 trailer and syncs it.
    pub(crate) fn finish_snapshot(
        &self,
        hash_key: UnitHashKey,
        extents: &[PackExtent],
        packs: &mut PackProgress<'_>,
        monitor: &dyn ProgressMonitor,
    ) -> Result<(DownloadedFileHashes, EarlyChecks), FetchError> {
        let (to_hasher, mut prefix) = CompletePrefix::channel();
        let hash = move |progress: ProgressCallback<'_>| {
            self.hash_and_sync(hash_key, extents, true, |end| {
                let waited = prefix.wait_for(end, progress);
                waited.continue_value().ok_or(FetchError::Interrupted)
            })
        };
        let (to_reader, mut prefix) = CompletePrefix::channel();
        let read_back = move |progress: ProgressCallback<'_>| {
            let data_bytes = without_trailer(self.bytes, true);
            ReadBackBlocks::read(&self.path, data_bytes, |end| prefix.wait_for(end, progress))
        };
        let check_database = |monitor: &dyn ProgressMonitor| {
            // Pages are checked in tree order, which needs the whole file.
            announce_prefix(extents, packs, [to_hasher, to_reader])?;
            let check = DatabaseCheck::run(&self.file, self.bytes, VerifyLevel::Content, monitor);
            Ok::<_, FetchError>(check)
        };
        let (hashes, (blocks, database)) = run_concurrently(monitor, hash, |monitor| {
            run_concurrently(monitor, read_back, check_database)
        });
        // A failed download interrupts hashing, so its error comes first.
        let database = Some(database?);
        packs.report_progress(0)?;
        Ok((hashes?, EarlyChecks { blocks, database }))
    }

    /// Hashes the file from the page cache. Verification compares the data on disk with these
    /// hashes. `wait_for` returns once all bytes before the given offset are written.
    fn hash_and_sync(
        &self,
        hash_key: UnitHashKey,
        extents: &[PackExtent],
        is_snapshot: bool,
        mut wait_for: impl FnMut(u64) -> Result<(), FetchError>,
    ) -> Result<DownloadedFileHashes, FetchError> {
        let io_error = write_error(&self.path);
        let data_bytes = without_trailer(self.bytes, is_snapshot);
        let (mut units, mut blocks) = (blake3::Hasher::new(), BlockHasher::default());
        let mut stored = stored_units(extents);
        // SHA-256 takes longer than the other hashes together and cannot be parallelized, so its
        // thread does nothing else.
        let mut sha256 = std::thread::scope(|scope| {
            let (chunk_tx, chunks) = mpsc::channel();
            let (buffer_tx, buffers) = mpsc::channel();
            for _ in 0..MAX_CHUNKS_IN_FLIGHT {
                // Cannot fail: the receiver is in scope.
                let _ = buffer_tx.send(Vec::new());
            }
            let sha256 = scope.spawn(move || sha256_of_chunks(&chunks, &buffer_tx));
            for start in (0..data_bytes).step_by(CHUNK_BYTES) {
                let end = data_bytes.min(start + CHUNK_BYTES as u64);
                wait_for(end)?;
                let mut chunk = buffers.recv().map_err(|_| FetchError::Interrupted)?;
                chunk.resize((end - start) as usize, 0);
                self.file
                    .read_exact_at(&mut chunk, start)
                    .map_err(&io_error)?;
                blocks.update(&chunk);
                for (unit, is_stored) in chunk.chunks(UNIT_BYTES).zip(&mut stored) {
                    let hash = if is_stored {
                        hash_key.hash(unit)
                    } else {
                        UNUSED
                    };
                    units.update(&hash);
                }
                chunk_tx.send(chunk).map_err(|_| FetchError::Interrupted)?;
            }
            drop(chunk_tx);
            sha256.join().map_err(|_| FetchError::Interrupted)
        })?;
        wait_for(WHOLE_FILE)?;
        if data_bytes < self.bytes {
            let trailer = sha256.clone().finish();
            durable_file::write_at(&self.file, trailer.as_ref(), data_bytes).map_err(&io_error)?;
            sha256.update(trailer.as_ref());
            blocks.update(trailer.as_ref());
            units.update(&UNUSED);
        }
        durable_file::sync(&self.file).map_err(&io_error)?;
        Ok(DownloadedFileHashes {
            hash: units.finalize().to_hex().to_string(),
            sha256: hex(sha256.finish().as_ref()),
            blocks: is_snapshot.then(|| blocks.finish()),
        })
    }
}

/// Hashes all received chunks, and sends their buffers back for reuse.
fn sha256_of_chunks(chunks: &Receiver<Vec<u8>>, buffer_tx: &Sender<Vec<u8>>) -> Context {
    let mut sha256 = Context::new(&SHA256);
    for chunk in chunks {
        sha256.update(&chunk);
        // The receiver is gone after an error.
        let _ = buffer_tx.send(chunk);
    }
    sha256
}

/// Yields, for each unit of a file, whether a pack stores it.
fn stored_units(extents: &[PackExtent]) -> impl Iterator<Item = bool> {
    let mut extents = extents.iter().peekable();
    (0_u64..).map(move |unit| {
        extents.next_if(|extent| extent.start + extent.units <= unit);
        extents.peek().is_some_and(|extent| extent.start <= unit)
    })
}

/// The length of the complete prefix once all of a file's packs are written.
const WHOLE_FILE: u64 = u64::MAX;

/// Waits for all packs of a file, and tells `followers` whenever its complete prefix has grown.
/// Drops the senders, so that the followers stop if the download fails.
fn announce_prefix<const N: usize>(
    extents: &[PackExtent],
    packs: &mut PackProgress<'_>,
    followers: [Sender<u64>; N],
) -> Result<(), FetchError> {
    let announce = |bytes| {
        for follower in &followers {
            // A follower may have finished already.
            let _ = follower.send(bytes);
        }
    };
    for extent in extents {
        if packs.is_pending(extent.pack as usize) {
            announce(extent.start * UNIT_BYTES as u64);
            packs.wait_for(extent.pack as usize)?;
        }
    }
    announce(WHOLE_FILE);
    Ok(())
}

/// Tracks, on another thread, how many of a file's leading bytes are written.
struct CompletePrefix {
    bytes: u64,
    updates: Receiver<u64>,
}

impl CompletePrefix {
    fn channel() -> (Sender<u64>, Self) {
        let (sender, updates) = mpsc::channel();
        (sender, CompletePrefix { bytes: 0, updates })
    }

    /// Waits until the first `bytes` are written. Breaks if the download failed or was canceled.
    fn wait_for(&mut self, bytes: u64, progress: ProgressCallback<'_>) -> ControlFlow<()> {
        while self.bytes < WHOLE_FILE {
            // Read all updates, so that a follower that lags behind notices a failure at once.
            let update = match self.updates.try_recv() {
                Err(TryRecvError::Empty) if self.bytes >= bytes => break,
                update => update.or_else(|_| self.updates.recv()),
            };
            let Ok(update) = update else {
                return ControlFlow::Break(());
            };
            self.bytes = update;
        }
        progress(0)
    }
}

pub(crate) fn write_error(path: &Path) -> impl Fn(io::Error) -> FetchError {
    move |source| FetchError::Write {
        path: path.into(),
        source,
    }
}
