//! Detects whether the member is defragmenting. During defragmentation it answers almost no
//! requests, and at the end it blocks until all snapshot streams are closed.

use disk::DiskWatchdog;
use restore::SNAP_DIR;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The file name prefix of the new database, which etcd writes next to the old one.
const TEMP_DB_PREFIX: &str = "db.tmp.";
/// etcd writes to the new database continuously, so a file idle for this long is from a crash.
const STALE_AFTER: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct DefragmentationDetector {
    /// The directory of the database. If it is unknown, defragmentation is never detected.
    dir: Option<PathBuf>,
    /// The watchdog for etcd's disk. Reporting a hang there is left to the member.
    disk: DiskWatchdog,
}

impl DefragmentationDetector {
    pub(crate) fn new(data_dir: Option<&Path>) -> Self {
        DefragmentationDetector {
            dir: data_dir.map(|dir| dir.join(SNAP_DIR)),
            disk: DiskWatchdog::default(),
        }
    }

    pub(crate) async fn is_running(&self) -> bool {
        let Some(dir) = self.dir.clone() else {
            return false;
        };
        let probe = move || is_running_in(&dir);
        let result = self
            .disk
            .run("checking whether etcd is defragmenting", probe);
        result.await.unwrap_or(false)
    }

    pub(crate) async fn wait_for_start(&self) {
        while !self.is_running().await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn is_running_in(dir: &Path) -> bool {
    let Ok(mut entries) = dir.read_dir() else {
        return false;
    };
    entries.any(|entry| {
        let Ok(entry) = entry else { return false };
        let is_new_db = entry
            .file_name()
            .as_encoded_bytes()
            .starts_with(TEMP_DB_PREFIX.as_bytes());
        let written = || entry.metadata().and_then(|metadata| metadata.modified());
        is_new_db && written().is_ok_and(|at| at.elapsed().is_ok_and(|age| age < STALE_AFTER))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::SystemTime;

    #[test]
    fn ignores_stale_temp_database() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!is_running_in(&dir.path().join("missing")));
        let file = std::fs::File::create(dir.path().join("db.tmp.1234")).unwrap();
        assert!(is_running_in(dir.path()));
        let now = SystemTime::now();
        // A future time means that the clock was wrong when etcd wrote the file.
        for left in [now - STALE_AFTER, now + STALE_AFTER] {
            file.set_modified(left).unwrap();
            assert!(!is_running_in(dir.path()));
        }
    }
}
