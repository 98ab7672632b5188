//! Verifies that a file matches its source and contains an intact database.

use super::error::RestoreError;
use super::source::RestoreSource;
use disk::progress::ProgressMonitor;
use disk::scratch_file;
use etcd_file::check::{DatabaseFileKind, check};
use etcd_file::finding::Severity;
use etcd_file::{FileAccessError, LengthLimitedFile, ReadAt, snapshot_trailer};
use repository::directory::block_hashes;
use repository::directory::block_hashes::BlockCompareError;
use serde::Serialize;
use std::ops::{ControlFlow, Range};
use std::path::Path;
use text::display::hex;

/// The method by which a restore verified its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum VerificationMethod {
    /// All block hashes match. Pages and records were checked when the backup was taken.
    Blocks,
    /// The SHA-256 trailer matches, and all pages and records are intact.
    Sha256,
    /// Pages and records are intact, but without a SHA-256 trailer the data may be incomplete.
    Content,
    /// Pages and records are intact, but the SHA-256 does not match and the user chose to go on.
    #[serde(rename = "content")]
    NotCompared,
    /// Like `Sha256`, with `--skip-hash-check`, for which JSON output always has `content`.
    #[serde(rename = "content")]
    Sha256NotRequired,
}

impl VerificationMethod {
    #[must_use]
    pub fn description(self) -> &'static str {
        match self {
            VerificationMethod::Blocks => "verified (all block hashes match)",
            VerificationMethod::Sha256 => "verified (SHA-256, all pages and all records)",
            // A copy of a running member's database can lack keys and still look intact.
            VerificationMethod::Content => {
                "possibly incomplete: all pages and records are intact, but the file has no \
                 SHA-256 trailer. Use it only if it was copied from a stopped member. A copy \
                 from a running member may be missing keys"
            }
            VerificationMethod::NotCompared => {
                "corrupt or modified: the SHA-256 does not match, which --skip-hash-check \
                 ignores. All pages and records are well formed, but keys or values may be wrong"
            }
            VerificationMethod::Sha256NotRequired => VerificationMethod::Sha256.description(),
        }
    }
}

/// Verifies that `file` starts with the data of `source`, and that a member can start from it.
pub(super) fn verify_against_source(
    source: &RestoreSource,
    file: &(dyn ReadAt + Sync),
    skip_hash_check: bool,
    scratch_dir: &Path,
    monitor: &dyn ProgressMonitor,
) -> Result<VerificationMethod, RestoreError> {
    if let Some(hashes) = source.hashes.as_deref().filter(|_| !skip_hash_check) {
        let hashes = block_hashes::BlockHashes::parse(hashes)
            .map_err(|problem| RestoreError::corrupt(&source.path, problem))?;
        monitor.step("blocks", hashes.total_bytes());
        let found =
            block_hashes::first_difference(file, &hashes, &mut |bytes| monitor.advance(bytes))
                .map_err(|error| match error {
                    BlockCompareError::Stopped => RestoreError::Interrupted,
                    BlockCompareError::Read {
                        offset_bytes,
                        error,
                    } => RestoreError::from_failure(
                        &source.path,
                        FileAccessError::Read {
                            offset_bytes,
                            source: error,
                        },
                    ),
                })?;
        let Some(Range { start, end }) = found else {
            return Ok(VerificationMethod::Blocks);
        };
        let problem = format!("checksum mismatch at offsets {start} to {end}");
        return Err(RestoreError::corrupt(&source.path, problem));
    }
    let has_trailer = source.trailer.is_some();
    let mut is_mismatch = false;
    if has_trailer {
        monitor.step("trailer", source.data_bytes);
        let digests =
            snapshot_trailer::digests(file, source.data_bytes, &mut |bytes| monitor.advance(bytes))
                .map_err(|failure| RestoreError::from_failure(&source.path, failure))?;
        is_mismatch = digests.stored != digests.computed;
        if is_mismatch && !skip_hash_check {
            let (found, expected) = (hex(&digests.computed), hex(&digests.stored));
            let problem = format!("SHA-256 mismatch: found {found}, expected {expected}");
            return Err(RestoreError::corrupt(&source.path, problem));
        }
    }
    let data = LengthLimitedFile::new(file, source.data_bytes);
    let origin = match source.trailer {
        Some(_) => DatabaseFileKind::Snapshot,
        None => DatabaseFileKind::Database,
    };
    if let Some(first) = first_database_error(&data, origin, &source.path, scratch_dir, monitor)? {
        return Err(RestoreError::corrupt(&source.path, first));
    }
    Ok(match (has_trailer, skip_hash_check) {
        (true, false) => VerificationMethod::Sha256,
        (true, true) if is_mismatch => VerificationMethod::NotCompared,
        (true, true) => VerificationMethod::Sha256NotRequired,
        (false, _) => VerificationMethod::Content,
    })
}

/// Checks all pages and records of a database, and returns the first error.
pub(super) fn first_database_error(
    data: &dyn ReadAt,
    origin: DatabaseFileKind,
    path: &Path,
    scratch_dir: &Path,
    monitor: &dyn ProgressMonitor,
) -> Result<Option<String>, RestoreError> {
    let size_bytes = data.size_bytes().map_err(RestoreError::io("read", path))?;
    monitor.step("content", size_bytes);
    let scratch = || scratch_file::create_with_fallback_dir(scratch_dir);
    let checked = check(data, origin, &scratch, &mut |bytes| -> ControlFlow<()> {
        monitor.advance(bytes)
    })
    .map_err(|failure| RestoreError::from_failure(path, failure))?;
    let mut errors = checked
        .structure
        .with_severity(Severity::Error)
        .chain(checked.content.with_severity(Severity::Error))
        .chain(checked.missing.with_severity(Severity::Error));
    Ok(errors.next().map(ToString::to_string))
}
