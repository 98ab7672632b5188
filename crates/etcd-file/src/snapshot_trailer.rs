//! Locates and verifies the SHA-256 trailer of a snapshot.
//!
//! `etcdctl snapshot save` writes the streamed database followed by its 32-byte SHA-256. A
//! database's size is a multiple of 512 bytes, so a file with 32 extra bytes has a trailer
//! (etcd-io/etcd: `etcdutl/snapshot/v3_snapshot.go`, `hasChecksum`).

use crate::file_access::report_progress;
use crate::{FileAccessError, ProgressCallback, ReadAt};
use ring::digest::{Context, SHA256};

pub const TRAILER_BYTES: u64 = 32;

/// Every page size is a multiple of this.
const SECTOR_BYTES: u64 = 512;

/// The presence of a trailer, as inferred from the file size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotTrailer {
    /// The last 32 bytes are the SHA-256 of the first `data_bytes`.
    Present {
        /// The size of the database before the trailer.
        data_bytes: u64,
    },
    /// The file is a database without a trailer, such as a member's own `db`.
    Absent,
    /// Neither: the file is truncated, or data was added.
    Misplaced {
        /// The number of bytes after the last full sector, which is neither 0 nor 32.
        trailer_bytes: u64,
    },
}

impl SnapshotTrailer {
    /// Classifies a file by its size alone.
    #[must_use]
    pub fn from_file_size(file_bytes: u64) -> Self {
        match file_bytes % SECTOR_BYTES {
            0 => SnapshotTrailer::Absent,
            TRAILER_BYTES => SnapshotTrailer::Present {
                data_bytes: file_bytes - TRAILER_BYTES,
            },
            trailer_bytes => SnapshotTrailer::Misplaced { trailer_bytes },
        }
    }
}

/// A snapshot's stored and computed digests, which match if it is intact.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrailerDigests {
    pub stored: [u8; 32],
    pub computed: [u8; 32],
}

/// Hashes the first `data_bytes` of a snapshot and reads the trailer that follows.
pub fn digests(
    file: &dyn ReadAt,
    data_bytes: u64,
    progress: ProgressCallback<'_>,
) -> Result<TrailerDigests, FileAccessError> {
    let computed = sha256(file, data_bytes, progress)?;
    let mut stored = [0; 32];
    file.read_exact_at(&mut stored, data_bytes)
        .map_err(FileAccessError::read(data_bytes))?;
    Ok(TrailerDigests { stored, computed })
}

/// Computes the SHA-256 of the first `data_bytes` of a file.
pub fn sha256(
    file: &dyn ReadAt,
    data_bytes: u64,
    progress: ProgressCallback<'_>,
) -> Result<[u8; 32], FileAccessError> {
    const STEP_BYTES: u64 = 256 * 1024;
    let mut hasher = Context::new(&SHA256);
    let mut buf = vec![0; STEP_BYTES as usize];
    let mut offset = 0;
    while offset < data_bytes {
        let step = STEP_BYTES.min(data_bytes - offset);
        let chunk = buf.get_mut(..step as usize).unwrap_or_default();
        file.read_exact_at(chunk, offset)
            .map_err(FileAccessError::read(offset))?;
        report_progress(progress, step)?;
        hasher.update(chunk);
        offset += step;
    }
    let mut sha256 = [0; 32];
    sha256.copy_from_slice(hasher.finish().as_ref());
    Ok(sha256)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::ControlFlow;

    #[test]
    fn length_tells_whether_there_is_a_trailer() {
        assert_eq!(
            SnapshotTrailer::from_file_size(4096),
            SnapshotTrailer::Absent
        );
        assert_eq!(
            SnapshotTrailer::from_file_size(4096 + 32),
            SnapshotTrailer::Present { data_bytes: 4096 }
        );
        assert_eq!(
            SnapshotTrailer::from_file_size(4096 + 31),
            SnapshotTrailer::Misplaced { trailer_bytes: 31 }
        );
        assert_eq!(SnapshotTrailer::from_file_size(0), SnapshotTrailer::Absent);
        assert_eq!(
            SnapshotTrailer::from_file_size(32),
            SnapshotTrailer::Present { data_bytes: 0 }
        );
    }

    #[test]
    fn digest_is_over_the_data_and_not_the_trailer() {
        let mut file = b"abc".repeat(1000);
        let data_bytes = file.len() as u64;
        let wanted = ring::digest::digest(&SHA256, &file);
        let wanted: [u8; 32] = wanted.as_ref().try_into().unwrap();
        file.extend_from_slice(&wanted);
        let mut reported_bytes = 0;
        let digests = digests(&file, data_bytes, &mut |step| {
            reported_bytes += step;
            ControlFlow::Continue(())
        })
        .unwrap();
        assert_eq!(digests.stored, wanted);
        assert_eq!(digests.computed, wanted);
        assert_eq!(reported_bytes, data_bytes);
    }

    #[test]
    fn short_file_error_reports_offset() {
        let failure =
            digests(&vec![0u8; 100], 200, &mut |_| ControlFlow::Continue(())).unwrap_err();
        assert!(matches!(
            failure,
            FileAccessError::Read {
                offset_bytes: 0,
                ..
            }
        ));
    }
}
