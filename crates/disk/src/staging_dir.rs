//! Creates hidden staging directories.
//!
//! The creator removes its directory. If it is killed, the next process that creates one cleans up,
//! because a leftover can hold an entire unencrypted database.

use crate::durable_file;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

const RANDOM_SUFFIX_LEN: usize = 6;

/// A staging directory that is locked against cleanup for the lifetime of this value.
pub struct HiddenStagingDir {
    pub path: PathBuf,
    _lock: Option<File>,
}

impl HiddenStagingDir {
    /// Creates `.{name}{purpose}{random}` in `parent`.
    ///
    /// First removes abandoned directories with the same `purpose` whose name `is_name` accepts.
    /// The check protects unrelated directories with similar names.
    pub fn create(
        parent: &Path,
        name: &str,
        purpose: &str,
        is_name: fn(&str) -> bool,
    ) -> io::Result<Self> {
        remove_abandoned(parent, purpose, is_name);
        loop {
            let prefix = format!(".{name}{purpose}");
            let mut builder = tempfile::Builder::new();
            builder.prefix(&prefix).rand_bytes(RANDOM_SUFFIX_LEN);
            let path = os::fs::create_private_dir_in(&mut builder, parent)?;
            match os::fs::hold_dir(&path) {
                // Another process took it for abandoned and is removing it.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                _ if !path.exists() => {}
                // On a filesystem without locks, no process cleans up, so continue unlocked.
                locked => {
                    return Ok(HiddenStagingDir {
                        path,
                        _lock: locked.ok(),
                    });
                }
            }
        }
    }
}

fn remove_abandoned(parent: &Path, purpose: &str, is_name: fn(&str) -> bool) {
    let is_staging_dir = |name: &str| {
        let rest = name.strip_prefix('.')?;
        let (name, random) = rest.rsplit_once(purpose)?;
        let is_random = random.len() == RANDOM_SUFFIX_LEN
            && random.bytes().all(|byte| byte.is_ascii_alphanumeric());
        Some(is_random && is_name(name))
    };
    let entries = std::fs::read_dir(parent).into_iter().flatten().flatten();
    for entry in entries {
        let name = entry.file_name();
        // The claim fails if another user has picked the same name in a shared directory.
        if name.to_str().and_then(is_staging_dir) == Some(true)
            && let Some(_claim) = os::fs::claim_abandoned_dir(&entry.path())
        {
            // The next cleanup retries on failure.
            let _ = durable_file::remove_recursive(&entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn create_removes_only_abandoned_dirs() {
        let dir = tempfile::tempdir().unwrap();
        let create = |name, purpose| {
            HiddenStagingDir::create(dir.path(), name, purpose, |name| name.len() == 1).unwrap()
        };
        // A backup server stages backups under such names, and locks its repository instead.
        let others = [
            ".partial-2026-12-23_004943",
            ".partial-abcdef",
            ".a.partial-abcdefg",
            ".ab.partial-abcdef",
            "a.partial-abcdef",
        ];
        for other in others {
            durable_file::create_dir(&dir.path().join(other)).unwrap();
        }
        let shared = dir.path().join(".a.partial-abcdef");
        std::fs::create_dir(&shared).unwrap();
        std::fs::set_permissions(&shared, os::fs::permissions(0o755).unwrap()).unwrap();
        let at_work = create("a", ".partial-");
        let killed = create("b", ".partial-");
        let left = killed.path.clone();
        drop(killed);
        std::fs::write(left.join("secret"), "data").unwrap();
        let new = create("c", ".partial-");
        assert!(at_work.path.exists() && new.path.exists() && !left.exists());
        assert!(shared.exists());
        for other in others {
            assert!(dir.path().join(other).exists(), "{other}");
        }
        drop(create("d", ".other-"));
        assert!(new.path.exists());
    }
}
