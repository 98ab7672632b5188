//! Defines the sources of a snapshot. Each writes a new file and syncs it, and computes its hashes
//! before the data reaches the disk.

pub(crate) mod db_file;
pub(crate) mod defrag_detector;
pub(crate) mod file_mismatch;
pub(crate) mod selection;
pub(crate) mod stream;

use crate::snapshot_writer::WrittenSnapshot;
use std::sync::Arc;

/// A snapshot that a source has written to disk, with a valid trailer.
pub(crate) struct CapturedSnapshot {
    /// The size of the database, excluding the trailer.
    pub(crate) data_bytes: u64,
    /// SHA-256 of the file, in hexadecimal.
    pub(crate) file_sha256: String,
    /// Shared rather than cloned, because the block hashes can take megabytes.
    pub(crate) written: Arc<WrittenSnapshot>,
}
