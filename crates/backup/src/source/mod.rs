//! Where a snapshot comes from. A source writes it to the disk; everything after that is the same for all of them.

pub(crate) mod defragmentation;
pub(crate) mod file;
pub(crate) mod stream;

use super::error::RunError;
use super::snapshot_writer::Written;
use super::space_guard::SpaceGuard;
use crate::base_snapshot::Base;
use disk::Disk;
use disk::progress::SharedMonitor;
use policy::metadata::{Level, SnapshotSource};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// A way to get a snapshot of a member.
pub(crate) trait Source {
    /// Its name in the record.
    const KIND: SnapshotSource;

    /// Writes a snapshot to a new file and syncs it. Pages that are the same in `base` are shared with it, where the filesystem can do
    /// that. The returned hashes were computed before the bytes were written to the disk.
    async fn take(
        &self,
        disk: &Disk,
        path: &Path,
        base: Option<Arc<Base>>,
        space: &SpaceGuard,
        monitor: &SharedMonitor,
    ) -> Result<Taken, RunError>;
}

/// How long a snapshot stream of the member may be open. Until it ends, the member cannot reuse pages, and its database grows.
fn allowed(db_bytes: u64) -> Duration {
    const SLOWEST_BYTES_PER_S: u64 = 4 << 20;
    /// For a database of any size.
    const GRACE: Duration = Duration::from_secs(60);
    GRACE + Duration::from_secs(db_bytes / SLOWEST_BYTES_PER_S)
}

/// A snapshot that is on the disk.
pub(crate) struct Taken {
    /// The size of the database.
    pub(crate) data_bytes: u64,
    /// SHA-256 of the file, in hexadecimal.
    pub(crate) file_sha256: String,
    /// The file. Its hashes have megabytes, so that they are in the memory once.
    pub(crate) written: Arc<Written>,
    pub(crate) verified: Vec<Level>,
}
