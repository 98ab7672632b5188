//! Detects whether the member is defragmenting. During defragmentation it answers almost no
//! requests, and at the end it blocks until all snapshot streams are closed.

use disk::Disk;
use restore::data_dir_lock::DB_FILE;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The file name prefix of the new database, which etcd writes next to the old one.
const NEW_DB: &str = "db.tmp.";
/// etcd writes to the new database continuously, so a file idle for this long is from a crash.
const LEFT_AFTER: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_millis(500);

pub(crate) struct Defragmentation {
    /// The directory of the database. If it is unknown, defragmentation is never detected.
    dir: Option<PathBuf>,
    /// The watchdog for etcd's disk. Reporting a hang there is left to the member.
    disk: Disk,
}

impl Defragmentation {
    pub(crate) fn of(data_dir: Option<&Path>) -> Self {
        let db = data_dir.map(|dir| dir.join(DB_FILE));
        Defragmentation {
            dir: db.and_then(|db| db.parent().map(PathBuf::from)),
            disk: Disk::default(),
        }
    }

    pub(crate) async fn is_running(&self) -> bool {
        let Some(dir) = self.dir.clone() else {
            return false;
        };
        let looking = move || is_running_in(&dir);
        let looked = self
            .disk
            .run("checking whether etcd is defragmenting", looking);
        looked.await.unwrap_or(false)
    }

    pub(crate) async fn begins(&self) {
        while !self.is_running().await {
            tokio::time::sleep(LOOK_EVERY).await;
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
            .starts_with(NEW_DB.as_bytes());
        let written = || entry.metadata().and_then(|metadata| metadata.modified());
        is_new_db && written().is_ok_and(|at| at.elapsed().is_ok_and(|age| age < LEFT_AFTER))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::SystemTime;

    #[test]
    fn a_file_that_a_crash_left_does_not_hold_up_backups() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!is_running_in(&dir.path().join("missing")));
        let file = std::fs::File::create(dir.path().join("db.tmp.1234")).unwrap();
        assert!(is_running_in(dir.path()));
        let now = SystemTime::now();
        // A future time means that the clock was wrong when etcd wrote the file.
        for left in [now - LEFT_AFTER, now + LEFT_AFTER] {
            file.set_modified(left).unwrap();
            assert!(!is_running_in(dir.path()));
        }
    }
}
