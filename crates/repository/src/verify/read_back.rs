//! Reads a snapshot back from the disk before its block hashes are known.
//!
//! This only gives verification a head start. Verification reads every block that was not read
//! here, and reports any errors.

use crate::directory::block_hashes::{BLOCK_BYTES, BlockHashes, all_blocks_intact};
use disk::direct_read::{BUFFER_BYTES, UncachedFile};
use std::ops::ControlFlow;
use std::path::Path;

const _: () = assert!(BUFFER_BYTES.is_multiple_of(BLOCK_BYTES));

/// The hashes of a snapshot's leading blocks, as read from the disk.
#[derive(Default)]
pub struct ReadBackBlocks(Vec<[u8; 32]>);

impl ReadBackBlocks {
    /// Reads up to `bytes` of a file that is still being written. `wait_for` returns once all
    /// bytes before the given offset are final, or stops the reading.
    pub fn read(path: &Path, bytes: u64, mut wait_for: impl FnMut(u64) -> ControlFlow<()>) -> Self {
        let Some(file) = UncachedFile::open_unsynced(path) else {
            return Self::default();
        };
        let mut hashes = Vec::new();
        let chunk_bytes = BUFFER_BYTES as u64;
        for start in (0..bytes / chunk_bytes).map(|index| index * chunk_bytes) {
            let hash = |chunk: &mut [u8]| {
                let blocks = chunk.chunks(BLOCK_BYTES);
                hashes.extend(blocks.map(|block| *blake3::hash(block).as_bytes()));
            };
            if wait_for(start + chunk_bytes).is_break()
                || file.with_chunk(BUFFER_BYTES, start, hash).is_err()
            {
                break;
            }
        }
        ReadBackBlocks(hashes)
    }

    /// Returns whether these blocks and the rest of `file` have the expected hashes.
    pub(super) fn is_file_intact(
        &self,
        file: &UncachedFile,
        expected: &BlockHashes<'_>,
        progress: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> bool {
        let mut found = (0..).zip(&self.0);
        found.all(|(index, hash)| expected.block_hash(index) == Some(*hash))
            && all_blocks_intact(self.0.len(), file, expected, progress)
    }
}
