//! Reads and writes `blocks.b3`, which has a BLAKE3 hash for each 64 KiB of a snapshot so that
//! corruption can be located.
//!
//! The file is the text line `lifeboat-blocks-1 65536 <snapshot bytes>`, then 32 bytes per block.

use super::error::BackupFileError;
use etcd_file::ReadAt;
use std::io;
use std::ops::{ControlFlow, Range};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc;

/// The last block may be shorter.
pub const BLOCK_BYTES: usize = 64 * 1024;

/// Hashes a stream block by block.
#[derive(Default)]
pub struct BlockHasher {
    block: blake3::Hasher,
    block_bytes: usize,
    total_bytes: u64,
    hashes: Vec<u8>,
}

impl BlockHasher {
    /// Allocates for a stream of about this size, because growing would double the memory.
    #[must_use]
    pub fn for_size(bytes: u64) -> Self {
        const MAX_EXPECTED_BYTES: u64 = 64 << 30;
        let hashes =
            Vec::with_capacity(max_bytes(bytes.min(MAX_EXPECTED_BYTES) / 16 * 17) as usize);
        BlockHasher {
            hashes,
            ..Self::default()
        }
    }

    pub fn update(&mut self, mut bytes: &[u8]) {
        self.total_bytes += bytes.len() as u64;
        while !bytes.is_empty() {
            let remaining = BLOCK_BYTES - self.block_bytes;
            let (head, rest) = bytes.split_at(remaining.min(bytes.len()));
            self.block.update(head);
            self.block_bytes += head.len();
            if self.block_bytes == BLOCK_BYTES {
                self.end_block();
            }
            bytes = rest;
        }
    }

    /// Adds a block whose hash is already known. All earlier blocks must have been full.
    pub fn add_block(&mut self, hash: [u8; 32], bytes: usize) {
        self.hashes.extend_from_slice(&hash);
        self.total_bytes += bytes as u64;
    }

    fn end_block(&mut self) {
        self.hashes
            .extend_from_slice(self.block.finalize().as_bytes());
        self.block.reset();
        self.block_bytes = 0;
    }

    /// Returns the contents of `blocks.b3`.
    #[must_use]
    pub fn finish(mut self) -> Vec<u8> {
        if self.block_bytes > 0 {
            self.end_block();
        }
        let line = format!("lifeboat-blocks-1 {BLOCK_BYTES} {}\n", self.total_bytes);
        // Prepend in place, because the hashes of a large snapshot take megabytes.
        self.hashes.splice(0..0, line.into_bytes());
        self.hashes
    }
}

pub const FILE: &str = "blocks.b3";

/// Returns the maximum size of `blocks.b3` for a snapshot of this size.
#[must_use]
pub fn max_bytes(snapshot_bytes: u64) -> u64 {
    const LINE_BYTES: u64 = 64;
    snapshot_bytes.div_ceil(BLOCK_BYTES as u64) * 32 + LINE_BYTES
}

/// The hashes of a snapshot, from `blocks.b3`.
pub struct BlockHashes<'h> {
    total_bytes: u64,
    hashes: &'h [[u8; 32]],
}

impl<'h> BlockHashes<'h> {
    pub fn parse(file: &'h [u8]) -> Result<Self, BackupFileError> {
        let damaged = || BackupFileError(format!("{FILE} is corrupt"));
        let end_of_line = file.iter().position(|byte| *byte == b'\n');
        let (line, hashes) = end_of_line
            .and_then(|end| file.split_at_checked(end))
            .ok_or_else(damaged)?;
        let line = std::str::from_utf8(line).map_err(|_| damaged())?;
        let total_bytes: u64 = line
            .strip_prefix(&format!("lifeboat-blocks-1 {BLOCK_BYTES} "))
            .and_then(|total| total.parse().ok())
            .ok_or_else(damaged)?;
        let (hashes, rest) = hashes.get(1..).unwrap_or_default().as_chunks::<32>();
        if !rest.is_empty() || hashes.len() as u64 != total_bytes.div_ceil(BLOCK_BYTES as u64) {
            return Err(damaged());
        }
        Ok(BlockHashes {
            total_bytes,
            hashes,
        })
    }

    pub fn block_hash(&self, index: u64) -> Option<[u8; 32]> {
        self.hashes.get(usize::try_from(index).ok()?).copied()
    }

    pub fn len(&self) -> usize {
        self.hashes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.hashes.is_empty()
    }

    /// Returns the size of the snapshot.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Returns the byte range of a block.
    pub fn byte_range(&self, index: usize) -> Range<u64> {
        let start = index as u64 * BLOCK_BYTES as u64;
        start..(start + BLOCK_BYTES as u64).min(self.total_bytes)
    }

    /// Returns whether a block matches its hash. `buf` is scratch space.
    pub(super) fn is_intact(
        &self,
        snapshot: &dyn ReadAt,
        index: usize,
        buf: &mut Vec<u8>,
    ) -> io::Result<bool> {
        let range = self.byte_range(index);
        buf.resize((range.end - range.start) as usize, 0);
        snapshot.read_exact_at(buf, range.start)?;
        Ok(Some(blake3::hash(buf).as_bytes()) == self.hashes.get(index))
    }
}

pub(crate) fn describe_mismatch(Range { start, end }: &Range<u64>) -> String {
    format!("snapshot checksum mismatch at offsets {start} to {end}")
}

/// Returns the byte ranges of up to `limit` corrupt or unreadable blocks. Fails if `hashes` is
/// malformed. `progress` receives the number of bytes read, and can end the check early.
pub fn find_corrupt_blocks(
    snapshot: &dyn ReadAt,
    hashes: &[u8],
    limit: usize,
    progress: &mut dyn FnMut(u64) -> ControlFlow<()>,
) -> Result<Vec<Range<u64>>, BackupFileError> {
    let hashes = BlockHashes::parse(hashes)?;
    let all = 0..hashes.len();
    Ok(find_corrupt_blocks_in(
        all, snapshot, &hashes, limit, progress,
    ))
}

/// Like [`find_corrupt_blocks`], but only for the given blocks.
pub fn find_corrupt_blocks_in(
    blocks: Range<usize>,
    snapshot: &dyn ReadAt,
    hashes: &BlockHashes<'_>,
    limit: usize,
    progress: &mut dyn FnMut(u64) -> ControlFlow<()>,
) -> Vec<Range<u64>> {
    // Reading several blocks takes a disk about as long as reading one.
    const AT_ONCE: usize = 16;
    let mut corrupt = Vec::new();
    let (mut buf, mut block) = (Vec::new(), Vec::new());
    for from in blocks.clone().step_by(AT_ONCE) {
        let to = (from + AT_ONCE).min(blocks.end);
        let (start, end) = (hashes.byte_range(from).start, hashes.byte_range(to - 1).end);
        buf.resize((end - start) as usize, 0);
        let read = snapshot.read_exact_at(&mut buf, start);
        let mut blocks = buf.chunks(BLOCK_BYTES);
        for index in from..to {
            let bytes = blocks.next().filter(|_| read.is_ok());
            let is_intact = match bytes {
                Some(bytes) => Some(blake3::hash(bytes).as_bytes()) == hashes.hashes.get(index),
                // Retry each block, reporting progress because a disk spends seconds on a bad one.
                None => {
                    if progress(0).is_break() {
                        return corrupt;
                    }
                    hashes
                        .is_intact(snapshot, index, &mut block)
                        .unwrap_or(false)
                }
            };
            if !is_intact {
                corrupt.push(hashes.byte_range(index));
                if corrupt.len() == limit {
                    return corrupt;
                }
            }
        }
        if progress(end - start).is_break() {
            break;
        }
    }
    corrupt
}

/// Returns whether all blocks from `first` on were checked and are intact. Uses large reads on a
/// single thread, which suits files that bypass the page cache.
pub(crate) fn all_blocks_intact(
    first: usize,
    file: &dyn ReadAt,
    hashes: &BlockHashes<'_>,
    progress: &mut dyn FnMut(u64) -> ControlFlow<()>,
) -> bool {
    let mut is_stopped = false;
    let damaged = find_corrupt_blocks_in(first..hashes.len(), file, hashes, 1, &mut |bytes| {
        let next = progress(bytes);
        is_stopped = next.is_break();
        next
    });
    damaged.is_empty() && !is_stopped
}

/// Checks the first `total_bytes` of a file on up to eight threads. Returns the first mismatching
/// range that any thread finds.
pub fn first_difference(
    file: &(dyn ReadAt + Sync),
    hashes: &BlockHashes<'_>,
    progress: &mut dyn FnMut(u64) -> ControlFlow<()>,
) -> Result<Option<Range<u64>>, BlockCompareError> {
    const MAX_THREADS: usize = 8;
    const AT_ONCE: usize = 64;
    let threads =
        std::thread::available_parallelism().map_or(1, |number| number.get().min(MAX_THREADS));
    let next = AtomicUsize::new(0);
    let done = AtomicBool::new(false);
    let (sender, receiver) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..threads {
            let sender = sender.clone();
            let (next, done) = (&next, &done);
            scope.spawn(move || {
                let mut buf = Vec::new();
                while !done.load(Ordering::Relaxed) {
                    let from = next.fetch_add(AT_ONCE, Ordering::Relaxed);
                    let to = (from + AT_ONCE).min(hashes.hashes.len());
                    if from >= to {
                        break;
                    }
                    let check = |index| match hashes.is_intact(file, index, &mut buf) {
                        Ok(true) => None,
                        Ok(false) => Some(Ok(hashes.byte_range(index))),
                        Err(error) => Some(Err(BlockCompareError::Read {
                            offset_bytes: hashes.byte_range(index).start,
                            error,
                        })),
                    };
                    let mismatch = (from..to).find_map(check).transpose();
                    let bytes = hashes.byte_range(to - 1).end - hashes.byte_range(from).start;
                    let _ = sender.send((bytes, mismatch));
                }
            });
        }
        drop(sender);
        let mut result = Ok(None);
        for (bytes, mismatch) in receiver {
            if progress(bytes).is_break() {
                result = Err(BlockCompareError::Stopped);
            }
            if let Ok(None) = result {
                result = mismatch;
            }
            if !matches!(result, Ok(None)) {
                done.store(true, Ordering::Relaxed);
            }
        }
        result
    })
}

#[derive(Debug)]
pub enum BlockCompareError {
    Stopped,
    Read { offset_bytes: u64, error: io::Error },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_damaged(
        snapshot: &dyn ReadAt,
        hashes: &[u8],
        limit: usize,
    ) -> Result<Vec<Range<u64>>, BackupFileError> {
        find_corrupt_blocks(snapshot, hashes, limit, &mut |_| ControlFlow::Continue(()))
    }

    #[test]
    fn several_threads_find_every_difference() {
        let bytes: Vec<u8> = (0..20_000_000u32)
            .map(|number| (number >> 7) as u8)
            .collect();
        let mut hasher = BlockHasher::default();
        hasher.update(&bytes);
        let hashes = hasher.finish();
        let hashes = BlockHashes::parse(&hashes).unwrap();
        let mut seen_bytes = 0;
        let found = first_difference(&bytes, &hashes, &mut |bytes| {
            seen_bytes += bytes;
            ControlFlow::Continue(())
        });
        assert!(matches!(found, Ok(None)), "{found:?}");
        assert_eq!(seen_bytes, bytes.len() as u64);
        for at in [0, 65_535, 65_536, 10_000_000, bytes.len() - 1] {
            let mut flipped = bytes.clone();
            flipped[at] ^= 0x80;
            let found = first_difference(&flipped, &hashes, &mut |_| ControlFlow::Continue(()));
            assert!(found.unwrap().unwrap().contains(&(at as u64)), "{at}");
        }
        let cut = bytes[..bytes.len() - 1].to_vec();
        let found = first_difference(&cut, &hashes, &mut |_| ControlFlow::Continue(()));
        let last = 20_000_000 / BLOCK_BYTES as u64 * BLOCK_BYTES as u64;
        assert!(
            matches!(found, Err(BlockCompareError::Read { offset_bytes, .. }) if offset_bytes == last)
        );
        let stopped = first_difference(&bytes, &hashes, &mut |_| ControlFlow::Break(()));
        assert!(matches!(stopped, Err(BlockCompareError::Stopped)));
    }

    #[test]
    fn hashes_are_independent_of_chunking() {
        let bytes: Vec<u8> = (0..200_000u32).map(|number| number as u8).collect();
        let mut whole = BlockHasher::default();
        whole.update(&bytes);
        let mut pieces = BlockHasher::default();
        bytes.chunks(777).for_each(|piece| pieces.update(piece));
        let whole = whole.finish();
        assert_eq!(whole, pieces.finish());
        let head = b"lifeboat-blocks-1 65536 200000\n";
        assert_eq!(&whole[..head.len()], head);
        assert_eq!(whole.len(), head.len() + 4 * 32);
        let last = blake3::hash(&bytes[3 * BLOCK_BYTES..]);
        assert_eq!(&whole[whole.len() - 32..], last.as_bytes());

        assert_eq!(all_damaged(&bytes, &whole, 9), Ok(vec![]));
        let mut flipped = bytes.clone();
        flipped[70_000] ^= 1;
        flipped[199_999] ^= 1;
        let places = vec![65_536..131_072, 196_608..200_000];
        assert_eq!(all_damaged(&flipped, &whole, 9), Ok(places.clone()));
        assert_eq!(all_damaged(&flipped, &whole, 1), Ok(places[..1].to_vec()));
        assert_eq!(
            all_damaged(&bytes[..199_999].to_vec(), &whole, 9),
            Ok(places[1..].to_vec())
        );
        for wrong in [
            &whole[..40],
            b"",
            b"lifeboat-blocks-1 65536 x\n",
            &whole[3..],
        ] {
            assert!(all_damaged(&bytes, wrong, 9).is_err());
        }
    }
}
