//! Writes a file whose pieces arrive in any order, and concurrently hashes it from the start.

use crate::download::error::FetchError;
use crate::download::packs::PackProgress;
use crate::format::{PackExtent, UNIT_BYTES, without_trailer};
use crate::upload_state::{UNUSED, UnitHashKey};
use disk::durable_file;
use repository::directory::block_hashes;
use ring::digest::{Context, SHA256};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use text::display::hex;

/// Frequent syncs keep the disk responsive for other processes.
const SYNC_INTERVAL_BYTES: u64 = 8 << 20;
/// How many units are hashed at once.
const PIECE_UNITS: u64 = 16;
/// One piece is read while others are hashed.
const MAX_PIECES_IN_FLIGHT: usize = 8;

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

    /// Hashes the file as its data arrives, and appends the SHA-256 trailer to a snapshot.
    /// Verification later compares the data on disk with these hashes.
    pub(crate) fn finish(
        &self,
        hash_key: UnitHashKey,
        extents: &[PackExtent],
        is_snapshot: bool,
        progress: &mut PackProgress<'_>,
    ) -> Result<DownloadedFileHashes, FetchError> {
        let io_error = write_error(&self.path);
        let data_bytes = without_trailer(self.bytes, is_snapshot);
        let mut sha256 = Context::new(&SHA256);
        // SHA-256 takes as long as the other hashes together, and cannot be parallelized.
        let mut hashers = std::thread::scope(|scope| {
            let (piece_tx, piece_rx) = mpsc::channel();
            let (buffer_tx, buffers) = mpsc::channel();
            for _ in 0..MAX_PIECES_IN_FLIGHT {
                // Cannot fail: the receiver is in scope.
                let _ = buffer_tx.send(vec![0; PIECE_UNITS as usize * UNIT_BYTES]);
            }
            let hashers =
                scope.spawn(move || SecondaryHashers::hash_pieces(hash_key, &piece_rx, &buffer_tx));
            for piece in pieces(extents, data_bytes.div_ceil(UNIT_BYTES as u64)) {
                if let Some(pack) = piece.pack {
                    progress.wait_for(pack as usize)?;
                }
                let start = piece.start * UNIT_BYTES as u64;
                let length = (data_bytes - start).min(piece.units * UNIT_BYTES as u64);
                let mut buffer = buffers.recv().map_err(|_| FetchError::Interrupted)?;
                buffer.resize(length as usize, 0);
                self.file
                    .read_exact_at(&mut buffer, start)
                    .map_err(&io_error)?;
                sha256.update(&buffer);
                let is_stored = piece.pack.is_some();
                let sent = piece_tx.send(HashedPiece { buffer, is_stored });
                sent.map_err(|_| FetchError::Interrupted)?;
                progress.report_progress(0)?;
            }
            drop(piece_tx);
            hashers.join().map_err(|_| FetchError::Interrupted)
        })?;
        if data_bytes < self.bytes {
            let trailer = sha256.clone().finish();
            durable_file::write_at(&self.file, trailer.as_ref(), data_bytes).map_err(&io_error)?;
            sha256.update(trailer.as_ref());
            hashers.blocks.update(trailer.as_ref());
            hashers.units.update(&UNUSED);
        }
        durable_file::sync(&self.file).map_err(&io_error)?;
        Ok(DownloadedFileHashes {
            hash: hashers.units.finalize().to_hex().to_string(),
            sha256: hex(sha256.finish().as_ref()),
            blocks: is_snapshot.then(|| hashers.blocks.finish()),
        })
    }
}

/// A piece that SHA-256 has already processed.
struct HashedPiece {
    buffer: Vec<u8>,
    is_stored: bool,
}

/// The hashers other than SHA-256.
#[derive(Default)]
struct SecondaryHashers {
    units: blake3::Hasher,
    blocks: block_hashes::BlockHasher,
}

impl SecondaryHashers {
    /// Hashes all received pieces, and sends their buffers back for reuse.
    fn hash_pieces(
        hash_key: UnitHashKey,
        pieces: &Receiver<HashedPiece>,
        buffer_tx: &Sender<Vec<u8>>,
    ) -> Self {
        let mut hashers = SecondaryHashers::default();
        for HashedPiece { buffer, is_stored } in pieces {
            hashers.blocks.update(&buffer);
            for unit in buffer.chunks(UNIT_BYTES) {
                let hash = if is_stored {
                    hash_key.hash(unit)
                } else {
                    UNUSED
                };
                hashers.units.update(&hash);
            }
            // The receiver may be gone after the last piece.
            let _ = buffer_tx.send(buffer);
        }
        hashers
    }
}

pub(crate) fn write_error(path: &Path) -> impl Fn(io::Error) -> FetchError {
    move |source| FetchError::Write {
        path: path.into(),
        source,
    }
}

/// Consecutive units of a file.
struct Piece {
    start: u64,
    units: u64,
    /// `None` if the units are not stored.
    pack: Option<u32>,
}

/// Splits a file into pieces, in order.
fn pieces(extents: &[PackExtent], units: u64) -> impl Iterator<Item = Piece> {
    let mut next = 0;
    let runs = extents.iter().flat_map(move |extent| {
        let previous_end = next;
        next = extent.start + extent.units;
        [
            (previous_end..extent.start, None),
            (extent.start..next, Some(extent.pack)),
        ]
    });
    let stored = extents.last().map_or(0, |last| last.start + last.units);
    let runs = runs.chain([(stored..units, None)]);
    runs.flat_map(move |(run, pack)| {
        let end = run.end.min(units);
        let starts = (run.start..end).step_by(PIECE_UNITS as usize);
        starts.map(move |start| Piece {
            start,
            units: PIECE_UNITS.min(end - start),
            pack,
        })
    })
}
