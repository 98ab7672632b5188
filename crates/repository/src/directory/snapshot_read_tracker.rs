//! Tracks which blocks of a snapshot a comparison reads, so that they can be checked afterward.
//! Disk corruption would otherwise look like a different incarnation.

use super::stored_backup::StoredBackup;
use crate::directory::block_hashes::{BLOCK_BYTES, BlockHashes, describe_mismatch};
use disk::regular_file::RegularFile;
use etcd_file::ReadAt;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

pub(crate) struct ComparedSnapshot {
    file: RegularFile,
    read: RefCell<BTreeSet<usize>>,
}

impl ComparedSnapshot {
    pub(crate) fn open(path: &Path) -> Option<Self> {
        let file = RegularFile::open(path).ok()?;
        // Only a few pages are needed, and etcd needs the disk.
        os::storage::disable_readahead(file.as_file());
        let read = RefCell::default();
        Some(ComparedSnapshot { file, read })
    }

    /// Describes the first corrupt block among those read. `dir` is the backup's directory.
    pub(crate) fn find_corruption(&self, dir: &Path, progress: &dyn Fn()) -> Option<String> {
        let backup = StoredBackup::read(dir, dir.file_name()?.to_str()?).ok()?;
        let hashes = backup.block_hashes().ok()?;
        let hashes = BlockHashes::parse(&hashes).ok()?;
        let mut buf = Vec::new();
        let is_damaged = |block: &usize| {
            progress();
            // A read error may be transient, so it does not count as corruption.
            matches!(hashes.is_intact(&self.file, *block, &mut buf), Ok(false))
        };
        let read = self.read.borrow();
        let range = hashes.byte_range(read.range(..hashes.len()).copied().find(is_damaged)?);
        Some(describe_mismatch(&range))
    }

    /// Evicts the file from the page cache, which etcd needs.
    pub(crate) fn evict_from_cache(&self) {
        os::storage::evict_from_cache(self.file.as_file());
    }
}

impl ReadAt for ComparedSnapshot {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buf, offset)?;
        let start = usize::try_from(offset).map_err(io::Error::other)?;
        let blocks = start / BLOCK_BYTES..(start + buf.len()).div_ceil(BLOCK_BYTES);
        self.read.borrow_mut().extend(blocks);
        Ok(())
    }

    fn size_bytes(&self) -> io::Result<u64> {
        ReadAt::size_bytes(&self.file)
    }
}
