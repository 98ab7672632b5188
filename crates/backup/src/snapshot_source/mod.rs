//! Defines the sources of a snapshot. All stages after the file is written are the same for each.

pub(crate) mod db_file;
pub(crate) mod defrag_detector;
pub(crate) mod stream;

use crate::error::Result;
use crate::reclaim_space::SpaceGuard;
use crate::reflink_base::BaseSnapshot;
use crate::snapshot_writer::WrittenSnapshot;
use disk::DiskWatchdog;
use disk::progress::SharedMonitor;
use policy::metadata::SnapshotSource;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub(crate) trait SnapshotProvider {
    /// The source's name in the metadata.
    const KIND: SnapshotSource;

    /// Writes a snapshot to a new file and syncs it, sharing unchanged pages with `base` if the
    /// filesystem allows. The returned hashes are computed before the data reaches the disk.
    async fn take(
        &self,
        disk: &DiskWatchdog,
        path: &Path,
        base: Option<Arc<BaseSnapshot>>,
        space: &SpaceGuard,
        monitor: &SharedMonitor,
    ) -> Result<CapturedSnapshot>;
}

/// Returns how long a snapshot stream may stay open. Until it closes, the member cannot reuse
/// pages, so its database grows.
fn stream_time_limit(db_bytes: u64) -> Duration {
    const MIN_BYTES_PER_S: u64 = 4 << 20;
    const GRACE: Duration = Duration::from_secs(60);
    GRACE + Duration::from_secs(db_bytes / MIN_BYTES_PER_S)
}

/// A snapshot that a source has written to disk, with a valid trailer.
pub(crate) struct CapturedSnapshot {
    /// The size of the database, excluding the trailer.
    pub(crate) data_bytes: u64,
    /// SHA-256 of the file, in hexadecimal.
    pub(crate) file_sha256: String,
    /// Shared rather than cloned, because the block hashes can take megabytes.
    pub(crate) written: Arc<WrittenSnapshot>,
}
