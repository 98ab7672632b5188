//! Provides temporary directories for tests, and cleans up those that killed tests leave behind.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;

/// The owning process holds a lock on this file, which the kernel releases when the process exits.
const LOCK: &str = ".in-use";
/// A younger directory without a lock file is kept, because another process may be creating it.
const YOUNG: Duration = Duration::from_secs(60);

/// A directory that is removed on drop.
#[derive(Debug)]
pub struct TestDir {
    dir: TempDir,
    _lock: File,
}

impl TestDir {
    /// Creates a temporary directory, after removing stale ones with the same prefix.
    #[must_use]
    pub fn create(prefix: &str) -> TestDir {
        remove_stale_dirs(prefix);
        let dir = tempfile::Builder::new().prefix(prefix).tempdir().unwrap();
        // Lock the file before naming it. Otherwise another thread could remove the directory.
        let unnamed = dir.path().join(".new");
        let lock = File::create(&unnamed).unwrap();
        lock.lock().unwrap();
        std::fs::rename(unnamed, dir.path().join(LOCK)).unwrap();
        TestDir { dir, _lock: lock }
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        self.dir.path()
    }
}

/// Removes the unused directories with this prefix and returns their paths.
pub fn remove_stale_dirs(prefix: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(std::env::temp_dir())
        .into_iter()
        .flatten();
    let left: Vec<_> = entries
        .flatten()
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix))
        .map(|entry| entry.path())
        .filter(|path| is_left(path))
        .collect();
    for path in &left {
        let _ = std::fs::remove_dir_all(path);
    }
    left
}

fn is_left(path: &Path) -> bool {
    match File::open(path.join(LOCK)) {
        Ok(lock) => lock.try_lock().is_ok(),
        Err(_) => {
            let age = path.metadata().and_then(|metadata| metadata.modified());
            age.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > YOUNG))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_only_stale_dirs() {
        let prefix = format!("lifeboat-scratch-test-{}-", std::process::id());
        let used = TestDir::create(&prefix);
        let left = TestDir::create(&prefix);
        let path = left.path().to_path_buf();
        // Simulate a killed process: the directory is unlocked but still exists.
        let TestDir { dir, _lock } = left;
        drop(_lock);
        let kept = dir.keep();
        assert_eq!(kept, path);
        assert_eq!(remove_stale_dirs(&prefix), std::slice::from_ref(&path));
        assert!(!path.exists() && used.path().exists());
    }
}
