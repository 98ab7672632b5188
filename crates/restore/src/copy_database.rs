//! Clones or copies a database file to its destination.
//!
//! bbolt never shrinks its file, so a copy skips blocks that contain only free pages. Only entire
//! blocks are skipped, so that all other blocks can still be verified by their hashes. Finding them
//! takes about a tenth of the restore time.
//!
//! A database that will be rebuilt is not copied at all, so that it needs space only once.

use super::error::RestoreError;
use super::source::RestoreSource;
use disk::durable_file;
use disk::progress::ProgressMonitor;
use disk::regular_file::RegularFile;
use etcd_file::ReadAt;
use etcd_file::bolt::{BoltFile, unused_blocks};
use policy::quota::is_full;
use repository::directory::block_hashes;
use serde::Serialize;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The method used to create the destination file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum CopyMethod {
    /// A reflink, which shares blocks with the snapshot until either file is written.
    Clone,
    Copy,
}

pub(super) struct DatabaseCopy {
    pub(super) file: File,
    pub(super) path: PathBuf,
    pub(super) method: CopyMethod,
    /// The byte ranges that were not copied.
    unused: Vec<Range<u64>>,
}

/// A view of the copy that reads the skipped ranges from the source.
pub(super) struct DatabaseCopyReader<'s> {
    source: &'s RestoreSource,
    pub(super) file: RegularFile,
    unused: &'s [Range<u64>],
}

impl DatabaseCopy {
    pub(super) fn open_reader<'s>(
        &'s self,
        source: &'s RestoreSource,
    ) -> Result<DatabaseCopyReader<'s>, RestoreError> {
        Ok(DatabaseCopyReader {
            source,
            file: RegularFile::open(&self.path)?,
            unused: &self.unused,
        })
    }
}

impl ReadAt for DatabaseCopyReader<'_> {
    fn read_exact_at(&self, mut buf: &mut [u8], mut offset: u64) -> io::Result<()> {
        while !buf.is_empty() {
            let next = self.unused.partition_point(|unused| unused.end <= offset);
            let unused = self.unused.get(next);
            let (file, end) = match unused {
                Some(unused) if unused.start <= offset => (&self.source.file, unused.end),
                Some(unused) => (&self.file, unused.start),
                None => (&self.file, u64::MAX),
            };
            let len = (end - offset).min(buf.len() as u64);
            let (chunk, rest) = buf.split_at_mut(len as usize);
            file.read_exact_at(chunk, offset)?;
            buf = rest;
            offset += len;
        }
        Ok(())
    }

    fn size_bytes(&self) -> io::Result<u64> {
        ReadAt::size_bytes(&self.source.file)
    }
}

/// Returns whether a restore writes a new database instead of copying `source`. Even without a
/// recovery point, the pages that a restore appends could push a copy over its quota.
pub(super) fn is_rebuilt(source: &RestoreSource) -> bool {
    let record = source.record.as_ref();
    let quota = record.and_then(|record| record.space.as_ref()?.quota_bytes);
    source.point.is_some() || quota.is_some_and(|quota| is_full(source.data_bytes, quota))
}

/// Creates `path` with the contents of `source`, including the SHA-256 trailer. Uses a reflink if
/// the filesystem supports it. The file stays empty if the database [`is_rebuilt`].
pub(super) fn clone_or_copy(
    source: &RestoreSource,
    path: &Path,
    monitor: &dyn ProgressMonitor,
) -> Result<DatabaseCopy, RestoreError> {
    let mut copy = DatabaseCopy {
        file: durable_file::create(path).map_err(RestoreError::io("create", path))?,
        path: path.into(),
        method: CopyMethod::Clone,
        unused: Vec::new(),
    };
    if is_rebuilt(source) {
        copy.method = CopyMethod::Copy;
        copy.unused.push(0..source.file.size_bytes());
        return Ok(copy);
    }
    let cloned = durable_file::try_reflink(&copy.file, &source.file);
    if !cloned.map_err(RestoreError::io("clone to", path))? {
        copy.method = CopyMethod::Copy;
        copy.unused = find_unused_ranges(source);
        copy_used_ranges(source, &copy, monitor)?;
    }
    Ok(copy)
}

/// Returns the ranges that can be skipped. A corrupt database has none, which leaves it to
/// verification to report the corruption.
fn find_unused_ranges(source: &RestoreSource) -> Vec<Range<u64>> {
    let data = source.data();
    let ranges = BoltFile::open(&data)
        .ok()
        .map(|bolt| unused_blocks(&bolt, block_hashes::BLOCK_BYTES as u64));
    ranges.and_then(Result::ok).unwrap_or_default()
}

/// Copies everything except holes and `unused` ranges, syncing after each chunk.
fn copy_used_ranges(
    source: &RestoreSource,
    copy: &DatabaseCopy,
    monitor: &dyn ProgressMonitor,
) -> Result<(), RestoreError> {
    let chunk_bytes = if monitor.is_background() {
        durable_file::SYNC_INTERVAL_BYTES
    } else {
        64 << 20
    };
    let (file, unused) = (&copy.file, &copy.unused);
    let failed = || RestoreError::io("write", &copy.path);
    let total_bytes = source.file.size_bytes();
    monitor.step("copy", total_bytes);
    durable_file::set_len(file, total_bytes).map_err(failed())?;
    let mut offset = 0;
    while offset < total_bytes {
        let next = unused.partition_point(|unused| unused.end <= offset);
        let unused = unused.get(next);
        if let Some(unused) = unused.filter(|unused| unused.start <= offset) {
            if monitor.advance(unused.end - offset).is_break() {
                return Err(RestoreError::Interrupted);
            }
            offset = unused.end;
            continue;
        }
        let used_end = unused.map_or(total_bytes, |unused| unused.start);
        let start = os::storage::next_data(source.file.as_file(), offset).unwrap_or(total_bytes);
        let start = start.min(used_end);
        let hole = os::storage::next_hole(source.file.as_file(), start).unwrap_or(total_bytes);
        let end = hole
            .min(used_end)
            .min(start.saturating_add(chunk_bytes))
            .max(start);
        if start < end {
            durable_file::copy_range(file, &source.file, start, end).map_err(failed())?;
            durable_file::sync_data(file).map_err(failed())?;
        }
        if monitor.advance(end - offset).is_break() {
            return Err(RestoreError::Interrupted);
        }
        // Always advance, in case the file shrinks during the copy.
        offset = end.max(offset + 1);
    }
    Ok(())
}
