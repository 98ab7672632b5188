//! Checks a snapshot's bytes against its block hashes or its SHA-256 trailer, and hashes streams.

use crate::directory::{MAX_METADATA_BYTES, StoredBackup, block_hashes};
use crate::verify::report::VerifyCheck;
use disk::regular_file::{RegularFile, read_small};
use etcd_file::ReadAt;
use etcd_file::snapshot_trailer::{self, SnapshotTrailer};
use policy::metadata::Level;
use ring::digest::{Context, SHA256};
use std::io::{self, Write};
use std::ops::ControlFlow;
use std::path::Path;
use std::time::Instant;
use text::display::hex;

pub(super) const TRAILER: &str = "trailer";

/// Checks a backup's snapshot against its block hashes. This is much faster than SHA-256 and
/// equivalent, because the trailer was verified when the backup was taken. Returns `None` if the
/// hashes are unusable or a block differs.
pub(super) fn check_blocks(
    file: &RegularFile,
    dir: &Path,
    snapshot: &Path,
    are_intact: impl FnOnce(&block_hashes::BlockHashes<'_>) -> bool,
) -> Option<VerifyCheck> {
    let start = Instant::now();
    let backup = StoredBackup::read(dir, &parse_backup_name(snapshot)).ok()?;
    let hashes = backup.block_hashes().ok()?;
    let hashes = block_hashes::BlockHashes::parse(&hashes).ok()?;
    let is_verified = backup.record.verified.contains(&Level::Trailer);
    let sha256 = backup.record.sha256.get(&file_name(snapshot))?;
    if !is_verified || hashes.total_bytes() != file.size_bytes() || !are_intact(&hashes) {
        return None;
    }
    let detail = format!("all block hashes match; SHA-256 {sha256}");
    Some(VerifyCheck::new(TRAILER, Some(true), detail, start))
}

fn file_name(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

pub(super) fn check_trailer(
    file: &dyn ReadAt,
    trailer: SnapshotTrailer,
    is_optional: bool,
    progress: &mut dyn FnMut(u64) -> ControlFlow<()>,
) -> VerifyCheck {
    let start = Instant::now();
    let data_bytes = match trailer {
        SnapshotTrailer::Present { data_bytes } => data_bytes,
        SnapshotTrailer::Absent if is_optional => {
            let detail = "cannot verify that the file is complete: it has no SHA-256 trailer. \
                 This is normal for a database file copied from a stopped member. If the file is \
                 a snapshot, it has been truncated";
            return VerifyCheck::new(TRAILER, None, detail, start);
        }
        SnapshotTrailer::Absent => {
            let detail = "no SHA-256 trailer: the file is truncated or is not a snapshot. If it \
                is a database file from a stopped member, use --level content";
            return VerifyCheck::new(TRAILER, Some(false), detail, start);
        }
        SnapshotTrailer::Misplaced { trailer_bytes } => {
            let detail = format!(
                "invalid SHA-256 trailer: expected 32 bytes, found {trailer_bytes}; the file is \
                 truncated or has extra data at the end"
            );
            return VerifyCheck::new(TRAILER, Some(false), detail, start);
        }
    };
    let digests = match snapshot_trailer::digests(file, data_bytes, progress) {
        Ok(digests) => digests,
        Err(failure) => return VerifyCheck::failed(TRAILER, &failure, start),
    };
    let (found, expected) = (hex(&digests.computed), hex(&digests.stored));
    let detail = if found == expected {
        format!("SHA-256 {found}")
    } else {
        format!("SHA-256 mismatch: found {found}, expected {expected}")
    };
    VerifyCheck::new(TRAILER, Some(found == expected), detail, start)
}

/// Describes the byte ranges of a snapshot that do not match the block hashes.
pub(super) fn describe_corrupt_blocks(file: &RegularFile, dir: &Path) -> Vec<String> {
    const REPORTED: usize = 20;
    // A truncated snapshot has more hashes than blocks, so allow a bounded surplus.
    let max_bytes = block_hashes::max_bytes(file.size_bytes()).saturating_add(MAX_METADATA_BYTES);
    let Ok(hashes) = read_small(&dir.join(block_hashes::FILE), max_bytes) else {
        return Vec::new();
    };
    let mut progress = |_| ControlFlow::Continue(());
    match block_hashes::find_corrupt_blocks(file, &hashes, REPORTED, &mut progress) {
        Ok(ranges) => ranges.iter().map(block_hashes::describe_mismatch).collect(),
        Err(problem) => vec![problem.0],
    }
}

/// Derives the backup name from a snapshot's file name.
pub fn parse_backup_name(snapshot: &Path) -> String {
    let file = file_name(snapshot);
    let name = file.strip_prefix("snapshot_").unwrap_or(&file);
    name.strip_suffix(".db").unwrap_or(name).to_string()
}

/// A writer that hashes and counts the bytes that pass through it.
pub struct HashingWriter<W> {
    pub out: W,
    digest: Context,
    pub bytes: u64,
}

impl<W: Write> HashingWriter<W> {
    pub fn new(out: W) -> Self {
        HashingWriter {
            out,
            digest: Context::new(&SHA256),
            bytes: 0,
        }
    }

    /// Returns the digest so far in hex.
    pub fn hex(&self) -> String {
        hex(self.digest.clone().finish().as_ref())
    }
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        let written = self.out.write(buf)?;
        self.digest.update(buf.get(..written).unwrap_or_default());
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
