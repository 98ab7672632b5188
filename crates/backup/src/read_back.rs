//! Reads a file back from disk and compares it with the data that was written.

use crate::error::{BackupRunError, Result, write_error};
use disk::direct_read::UncachedFile;
use disk::progress::ProgressMonitor;
use policy::metadata::ReadBack;
use repository::directory::block_hashes::{self, BLOCK_BYTES, BlockHashes};
use std::io;
use std::ops::Range;
use std::path::Path;

const MAX_REPORTED_RANGES: usize = 5;

/// Compares the entire file on disk with `hashes`, in the format of `blocks.b3`.
pub(crate) fn compare(
    path: &Path,
    hashes: &[u8],
    monitor: &dyn ProgressMonitor,
) -> Result<ReadBack> {
    let all = 0..usize::MAX;
    compare_blocks(path, hashes, &[all], monitor)
}

/// Compares the given blocks of the file on disk with `hashes`.
pub(crate) fn compare_blocks(
    path: &Path,
    hashes: &[u8],
    blocks: &[Range<usize>],
    monitor: &dyn ProgressMonitor,
) -> Result<ReadBack> {
    let file = UncachedFile::open(path).map_err(io::Error::other);
    let file = file.map_err(write_error(path))?;
    let hashes = BlockHashes::parse(hashes).map_err(io::Error::other);
    let hashes = hashes.map_err(write_error(path))?;
    let blocks = blocks
        .iter()
        .map(|span| span.start..span.end.min(hashes.len()));
    let count: usize = blocks.clone().map(|span| span.len()).sum();
    monitor.step("read back", (count * BLOCK_BYTES) as u64);
    let mut corrupt = Vec::new();
    for span in blocks {
        let mut stopped = false;
        let limit = MAX_REPORTED_RANGES - corrupt.len();
        let progress = &mut |bytes| {
            let next = monitor.advance(bytes);
            stopped = next.is_break();
            next
        };
        let found = block_hashes::find_corrupt_blocks_in(span, &file, &hashes, limit, progress);
        corrupt.extend(found);
        if stopped {
            return Err(BackupRunError::Stopped);
        }
        if corrupt.len() == MAX_REPORTED_RANGES {
            break;
        }
    }
    if corrupt.is_empty() {
        return Ok(file.mode);
    }
    let mut ranges: Vec<_> = corrupt
        .iter()
        .map(|range| format!("{} to {}", range.start, range.end))
        .collect();
    if corrupt.len() == MAX_REPORTED_RANGES {
        ranges.push("and possibly more".into());
    }
    Err(BackupRunError::DiskCorruption {
        path: path.into(),
        ranges: ranges.join(", "),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use disk::progress::NoopMonitor;
    use etcd_file::ReadAt;
    use std::fs::File;

    #[test]
    fn reads_unaligned_ranges_and_detects_corruption() {
        let dir = tempfile::tempdir_in(".").unwrap();
        let path = dir.path().join("file");
        let bytes: Vec<u8> = (0..300_001u32).map(|count| (count / 7) as u8).collect();
        std::fs::write(&path, &bytes).unwrap();
        File::open(&path).unwrap().sync_all().unwrap();
        let file = UncachedFile::open(&path).unwrap();
        for (start, end) in [
            (0, 1),
            (0, 300_001),
            (4095, 4097),
            (300_000, 300_001),
            (5, 5),
        ] {
            let mut buf = vec![0; end - start];
            file.read_exact_at(&mut buf, start as u64).unwrap();
            assert_eq!(buf, bytes[start..end], "{start} to {end}");
        }
        assert!(file.read_exact_at(&mut [0; 2], 300_000).is_err());
        let mut hasher = block_hashes::BlockHasher::default();
        hasher.update(&bytes);
        let hashes = hasher.finish();
        assert_eq!(compare(&path, &hashes, &NoopMonitor).unwrap(), file.mode);
        std::fs::write(&path, vec![1; 300_001]).unwrap();
        let message = compare(&path, &hashes, &NoopMonitor)
            .unwrap_err()
            .to_string();
        assert!(
            message.contains("(offsets 0 to 65536, 65536 to 131072"),
            "{message}"
        );
    }
}
