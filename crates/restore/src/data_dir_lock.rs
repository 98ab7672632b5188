//! Detects whether etcd is using a data directory.

use std::fs::File;
use std::path::Path;

pub(super) const SNAP_DIR: &str = "member/snap";

/// The path of the database, relative to the data directory.
pub const DB_FILE: &str = "member/snap/db";

/// Returns whether a process holds the lock on the database in `data_dir`.
#[must_use]
pub fn is_locked(data_dir: &Path) -> bool {
    let db = File::open(data_dir.join(DB_FILE));
    db.is_ok_and(|db| {
        let lock = rustix::fs::flock(&db, rustix::fs::FlockOperation::NonBlockingLockShared);
        lock == Err(rustix::io::Errno::WOULDBLOCK)
    })
}
