//! Writes a snapshot file. Given an earlier snapshot, it writes only the changed pages.
//!
//! Each page is compared with the new file's contents on disk, which also verifies the pages that
//! are not written. Written pages must be read back afterward. Comparing hashes instead would
//! require reading the entire new file afterward. The base is never etcd's own file, whose bad
//! blocks must not reach the backups.
//!
//! A hole is punched before a changed page is written. On XFS, 60 backups with 23 MiB of changes
//! took 30 MiB this way, and 730 MiB without holes.

use crate::error::{Result, write_error};
use crate::reclaim_space::{SPACE_CHECK_BYTES, SpaceGuard, hashes_and_archive_bytes};
use crate::reflink_base::BaseSnapshot;
use disk::direct_read::UncachedFile;
use disk::durable_file::{self, SYNC_INTERVAL_BYTES};
use etcd_file::ReadAt;
use repository::directory::block_hashes::{self, BLOCK_BYTES, BlockHashes};
use repository::directory::supports_reflinks;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The filesystem block size, and bbolt's page size on almost all machines.
const PAGE_BYTES: usize = 4096;
/// Up to this many unchanged pages between changed ones are rewritten, to limit fragmentation.
const SMALL_GAP_PAGES: usize = 2;
/// The amount of data that is compared and written at once. Must be a multiple of the block size.
const CHUNK_BYTES: usize = 8 * BLOCK_BYTES;

/// What a new snapshot file starts as.
#[derive(Clone)]
pub(crate) enum InitialContent {
    Empty,
    Reflink(Arc<BaseSnapshot>),
    /// The repository's spare file, which the run has claimed.
    Spare,
}

pub(crate) struct SnapshotWriter {
    path: PathBuf,
    file: File,
    cloned: Option<ClonedBase>,
    /// Reads the previous contents of a reused file.
    reused: Option<UncachedFile>,
    /// Why the initial content could not be used.
    reuse_error: Option<String>,
    space: SpaceGuard,
    chunk: Vec<u8>,
    /// The file offset of `chunk`.
    offset: u64,
    hashes: block_hashes::BlockHasher,
    written_blocks: Vec<Range<usize>>,
    changed_bytes: u64,
    unsynced_bytes: u64,
    unchecked_bytes: u64,
}

/// The base that the new file was cloned from.
struct ClonedBase {
    base: Arc<BaseSnapshot>,
    /// The contents of the base's `blocks.b3`.
    hashes: Vec<u8>,
    /// The chunk of the base that is being compared.
    buf: Vec<u8>,
    damage: Option<String>,
}

pub(crate) struct WrittenSnapshot {
    pub(crate) file_bytes: u64,
    /// The contents of `blocks.b3`.
    pub(crate) blocks: Vec<u8>,
    /// The blocks that were written. All others were read from disk and compared.
    pub(crate) written_blocks: Vec<Range<usize>>,
    /// `None` if the file started empty.
    pub(crate) changed_bytes: Option<u64>,
    pub(crate) shared: Option<PageSharing>,
    /// Why the initial content could not be used. `None` if the filesystem lacks reflinks.
    pub(crate) reuse_error: Option<String>,
}

pub(crate) struct PageSharing {
    /// The name of the base backup.
    pub(crate) base_name: String,
    /// The first corrupt range of the base. That range is not shared.
    pub(crate) damage: Option<String>,
}

impl SnapshotWriter {
    /// Creates a file of about `expected_bytes`.
    pub(crate) fn create(
        path: &Path,
        expected_bytes: u64,
        initial: InitialContent,
        space: SpaceGuard,
    ) -> Result<Self> {
        let (mut cloned, mut reused, mut reuse_error) = (None, None, None);
        if matches!(initial, InitialContent::Spare) {
            let spare = space.repository.spare_path();
            match durable_file::rename(&spare, path) {
                Ok(()) => reused = Some(open_reused(&spare, path).map_err(write_error(path))?),
                // Before Linux 5.19, Landlock denies every move to another directory (`landlock(7)`).
                Err(error) => {
                    reuse_error = Some(format!("cannot move {}: {error}", spare.display()));
                    durable_file::remove_file_if_exists(&spare).map_err(write_error(&spare))?;
                }
            }
        }
        let open = if reused.is_some() {
            durable_file::open_to_overwrite
        } else {
            durable_file::create
        };
        let file = open(path).map_err(write_error(path))?;
        let has_base = matches!(initial, InitialContent::Reflink(_));
        if let InitialContent::Reflink(base) = initial {
            let hashes = base.block_hashes();
            let is_cloned = durable_file::try_reflink(&file, &base.snapshot);
            match hashes.and_then(|hashes| Ok(is_cloned?.then_some(hashes))) {
                Ok(Some(hashes)) => {
                    // Disable readahead, because etcd may be waiting for the same disk.
                    os::storage::disable_readahead(&file);
                    cloned = Some(ClonedBase {
                        base,
                        hashes,
                        buf: Vec::new(),
                        damage: None,
                    });
                }
                Ok(None) => {}
                Err(error) => {
                    reuse_error = Some(format!("cannot reuse backup {}: {error}", base.name()))
                }
            }
        }
        if cloned.is_none() && reused.is_none() {
            // Discard any partial clone and write the file in full.
            durable_file::set_len(&file, 0).map_err(write_error(path))?;
            // The run may have freed only enough space for an incremental backup.
            if has_base {
                space.check_for(expected_bytes)?;
            }
            // Preallocate: later backups clone this file, and each extent slows that down.
            if expected_bytes > 0 && path.parent().is_some_and(supports_reflinks) {
                durable_file::preallocate(&file, expected_bytes).map_err(write_error(path))?;
            }
        }
        Ok(SnapshotWriter {
            path: path.into(),
            file,
            cloned,
            reused,
            reuse_error,
            space,
            chunk: Vec::with_capacity(CHUNK_BYTES),
            offset: 0,
            hashes: block_hashes::BlockHasher::for_size(expected_bytes),
            written_blocks: Vec::new(),
            changed_bytes: 0,
            unsynced_bytes: 0,
            unchecked_bytes: 0,
        })
    }

    pub(crate) fn write(&mut self, mut bytes: &[u8]) -> Result<()> {
        while !bytes.is_empty() {
            // Full chunks bypass the buffer.
            if self.chunk.is_empty()
                && let Some((chunk, rest)) = bytes.split_at_checked(CHUNK_BYTES)
            {
                self.write_chunk(chunk)?;
                bytes = rest;
                continue;
            }
            let missing = CHUNK_BYTES - self.chunk.len();
            let (head, rest) = bytes.split_at(missing.min(bytes.len()));
            self.chunk.extend_from_slice(head);
            if self.chunk.len() == CHUNK_BYTES {
                self.flush_chunk()?;
            }
            bytes = rest;
        }
        Ok(())
    }

    pub(crate) fn finish(mut self) -> Result<WrittenSnapshot> {
        if !self.chunk.is_empty() {
            self.flush_chunk()?;
        }
        let path = self.path.as_path();
        let file_bytes = self.offset;
        // The clone or the preallocation may be longer than the snapshot.
        durable_file::set_len(&self.file, file_bytes).map_err(write_error(path))?;
        durable_file::sync(&self.file).map_err(write_error(path))?;
        // The block hashes and the archive still have to fit.
        self.space.check_for(hashes_and_archive_bytes(file_bytes))?;
        Ok(WrittenSnapshot {
            changed_bytes: (self.cloned.is_some() || self.reused.is_some())
                .then_some(self.changed_bytes),
            file_bytes,
            blocks: self.hashes.finish(),
            written_blocks: self.written_blocks,
            shared: self.cloned.map(|cloned| PageSharing {
                base_name: cloned.base.name().into(),
                damage: cloned.damage,
            }),
            reuse_error: self.reuse_error,
        })
    }

    fn flush_chunk(&mut self) -> Result<()> {
        let mut chunk = std::mem::take(&mut self.chunk);
        self.write_chunk(&chunk)?;
        chunk.clear();
        self.chunk = chunk;
        Ok(())
    }

    fn write_chunk(&mut self, chunk: &[u8]) -> Result<()> {
        let ranges = match (&mut self.cloned, &self.reused) {
            (Some(cloned), _) => changed_ranges(
                chunk,
                cloned.read(&self.file, self.offset, chunk.len()),
                SMALL_GAP_PAGES,
            ),
            // Overwriting adds no extents, so no unchanged page is written.
            (None, Some(reused)) if self.offset < reused.size_bytes => {
                let bytes = (reused.size_bytes - self.offset).min(chunk.len() as u64);
                reused
                    .with_chunk(bytes as usize, self.offset, |old| {
                        changed_ranges(chunk, old, 0)
                    })
                    .map_err(write_error(&self.path))?
            }
            _ => vec![(0, chunk.len())],
        };
        let write = match self.cloned {
            Some(_) => durable_file::overwrite_reflinked,
            None => durable_file::write_at,
        };
        for (start, end) in &ranges {
            let differing = chunk.get(*start..*end).unwrap_or_default();
            write(&self.file, differing, self.offset + *start as u64)
                .map_err(write_error(&self.path))?;
            self.changed_bytes += differing.len() as u64;
            self.unsynced_bytes += differing.len() as u64;
        }
        self.hash(chunk, &ranges);
        self.unchecked_bytes += chunk.len() as u64;
        if self.unsynced_bytes >= SYNC_INTERVAL_BYTES {
            self.unsynced_bytes = 0;
            durable_file::sync_data(&self.file).map_err(write_error(&self.path))?;
        }
        if self.unchecked_bytes >= SPACE_CHECK_BYTES {
            self.unchecked_bytes = 0;
            self.space.check()?;
        }
        self.offset += chunk.len() as u64;
        Ok(())
    }

    /// Hashes the blocks of `chunk`, reusing the base's hash for each unchanged block.
    fn hash(&mut self, chunk: &[u8], ranges: &[(usize, usize)]) {
        let first = (self.offset / BLOCK_BYTES as u64) as usize;
        for (number, block) in chunk.chunks(BLOCK_BYTES).enumerate() {
            let (index, start) = (first + number, number * BLOCK_BYTES);
            let is_written = ranges
                .iter()
                .any(|(from, to)| *from < start + block.len() && start < *to);
            let base_hash = self.cloned.as_mut().and_then(|cloned| {
                if is_written {
                    cloned.check_block(index, start);
                }
                cloned.block_hash(index, block.len())
            });
            match base_hash {
                Some(hash) if !is_written => self.hashes.add_block(hash, block.len()),
                _ => self.hashes.update(block),
            }
            if is_written {
                match self.written_blocks.last_mut() {
                    Some(last) if last.end == index => last.end += 1,
                    _ => self.written_blocks.push(index..index + 1),
                }
            }
        }
    }
}

impl ClonedBase {
    /// Reads the base's data through the clone, which is not in the page cache yet. Returns fewer
    /// bytes at the end of the base, and none on a read error.
    fn read(&mut self, file: &File, offset: u64, max_bytes: usize) -> &[u8] {
        let rest = self.base.snapshot.size_bytes().saturating_sub(offset);
        let len = max_bytes.min(usize::try_from(rest).unwrap_or(usize::MAX));
        self.buf.resize(len, 0);
        if let Err(error) = ReadAt::read_exact_at(file, &mut self.buf, offset) {
            let problem = format!("{offset} to {}: {error}", offset + len as u64);
            self.damage.get_or_insert(problem);
            self.buf.clear();
        }
        &self.buf
    }

    /// Returns the base's hash for a block. Returns `None` past the end, or if the length differs,
    /// which only the last block's can.
    fn block_hash(&self, index: usize, bytes: usize) -> Option<[u8; 32]> {
        let hashes = BlockHashes::parse(&self.hashes).ok()?;
        let hash = hashes.block_hash(index as u64)?;
        let range = hashes.byte_range(index);
        (range.end - range.start == bytes as u64).then_some(hash)
    }

    /// Records corruption if the base's block at offset `start` of the buffer fails its hash.
    fn check_block(&mut self, index: usize, start: usize) {
        let old = self.buf.get(start..).unwrap_or_default();
        let old = old.get(..BLOCK_BYTES).unwrap_or(old);
        let base_hash = self.block_hash(index, old.len());
        if base_hash.is_some_and(|base_hash| base_hash != *blake3::hash(old).as_bytes()) {
            let from = index * BLOCK_BYTES;
            let problem = format!("{from} to {}", from + old.len());
            self.damage.get_or_insert(problem);
        }
    }
}

/// Opens the former spare file for reading from the disk.
fn open_reused(spare: &Path, path: &Path) -> io::Result<UncachedFile> {
    // The old name must not survive a crash as a second link to a published backup.
    spare.parent().map_or(Ok(()), durable_file::sync_dir)?;
    UncachedFile::open(path).map_err(io::Error::other)
}

/// Returns the byte ranges of the pages that differ, including gaps of up to `max_gap_pages`.
fn changed_ranges(new: &[u8], old: &[u8], max_gap_pages: usize) -> Vec<(usize, usize)> {
    let mut ranges: Vec<(usize, usize)> = Vec::new();
    for (number, page) in new.chunks(PAGE_BYTES).enumerate() {
        let start = number * PAGE_BYTES;
        let end = start + page.len();
        if old
            .get(start..end)
            .is_some_and(|old| pages_equal(page, old))
        {
            continue;
        }
        match ranges.last_mut() {
            Some((_, last)) if start - *last <= max_gap_pages * PAGE_BYTES => *last = end,
            _ => ranges.push((start, end)),
        }
    }
    ranges
}

/// Compares two pages in short chunks. Comparing long slices calls `memcmp`, which goes byte by
/// byte in the C library of the release binary.
fn pages_equal(left: &[u8], right: &[u8]) -> bool {
    let ((left, left_tail), (right, right_tail)) =
        (left.as_chunks::<32>(), right.as_chunks::<32>());
    left.len() == right.len()
        && left_tail == right_tail
        && left.iter().zip(right).all(|(left, right)| left == right)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_ranges_merge_small_gaps() {
        let changed_ranges = |new: &[u8], old: &[u8]| changed_ranges(new, old, SMALL_GAP_PAGES);
        let old = vec![0u8; 16 * PAGE_BYTES];
        let mut new = old.clone();
        assert_eq!(changed_ranges(&new, &old), []);
        for page in [1, 2, 5, 9] {
            new[page * PAGE_BYTES + 7] = 1;
        }
        let pages = |start: usize, end: usize| (start * PAGE_BYTES, end * PAGE_BYTES);
        assert_eq!(changed_ranges(&new, &old), [pages(1, 6), pages(9, 10)]);
        // The base ends within the chunk.
        assert_eq!(
            changed_ranges(&old, &old[..10 * PAGE_BYTES + 32]),
            [pages(10, 16)]
        );
        assert_eq!(changed_ranges(&old[..PAGE_BYTES + 32], &old), []);
    }
}
