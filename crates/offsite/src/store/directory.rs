//! Stores backups in a directory, for example on NFS.

use super::interface::{MAX_LISTED, PutOutcome, Store, StoreError, StoredObject};
use bytes::Bytes;
use disk::durable_file;
use disk::progress::{NoopMonitor, ProgressMonitor, RateLimitingMonitor};
use disk::regular_file::read_small;
use std::fs::Metadata;
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

/// The suffix of a file that is still being written.
const PARTIAL_SUFFIX: &str = ".partial";
/// A partial file of this age is abandoned.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);

pub(super) struct DirectoryStore {
    root: PathBuf,
    /// The rate limit also applies here, because a share uses the network.
    throttle: RateLimitingMonitor,
    /// The filesystem seen on first access.
    device: OnceLock<u64>,
}

impl DirectoryStore {
    #[must_use]
    pub(super) fn new(root: &Path, max_bytes_per_s: Option<u64>) -> Self {
        DirectoryStore {
            root: root.into(),
            throttle: RateLimitingMonitor::new(Arc::new(NoopMonitor), max_bytes_per_s),
            device: OnceLock::new(),
        }
    }

    /// Fails if the disk or share is not mounted. It must not look empty or be written to.
    fn check_root(&self, action: &'static str) -> Result<(), StoreError> {
        let failed = |problem: &str| StoreError::Failed {
            store: self.name(),
            action,
            name: "backups".into(),
            problem: problem.into(),
        };
        let io_error = self.map_io_error(action, "backups");
        let listed = none_if_missing(std::fs::read_dir(&self.root)).map_err(&io_error)?;
        if listed.is_none() {
            return Err(failed(
                "the directory does not exist; mount the disk or create the directory",
            ));
        }
        let device = os::fs::device(&self.root).map_err(&io_error)?;
        if *self.device.get_or_init(|| device) != device {
            return Err(failed(
                "the disk was unmounted or replaced during the operation",
            ));
        }
        Ok(())
    }

    /// Returns all files below a directory, which need not exist.
    fn files(&self, dir: &str) -> Result<Vec<(String, Metadata)>, StoreError> {
        self.check_root("list")?;
        let mut objects = Vec::new();
        let mut pending = vec![dir.to_string()];
        while let Some(dir) = pending.pop() {
            for (name, metadata) in self.entries(&dir)? {
                if metadata.is_dir() {
                    pending.push(name);
                } else if metadata.is_file() {
                    objects.push((name, metadata));
                }
                if objects.len() > MAX_LISTED {
                    return Err(StoreError::TooMany {
                        store: self.name(),
                        name: dir,
                        max: MAX_LISTED,
                    });
                }
            }
        }
        Ok(objects)
    }

    fn entries(&self, dir: &str) -> Result<Vec<(String, Metadata)>, StoreError> {
        let entries = match std::fs::read_dir(self.root.join(dir)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(self.map_io_error("list", dir))?,
        };
        let mut children = Vec::new();
        for entry in entries {
            let entry = entry.map_err(self.map_io_error("list", dir))?;
            let Ok(name) = entry.file_name().into_string() else {
                continue;
            };
            let name = format!("{dir}/{name}");
            if let Some(metadata) =
                none_if_missing(entry.metadata()).map_err(self.map_io_error("list", &name))?
            {
                children.push((name, metadata));
            }
        }
        Ok(children)
    }

    fn map_io_error(&self, action: &'static str, name: &str) -> impl Fn(io::Error) -> StoreError {
        let (store, name) = (self.name(), name.to_string());
        move |error| {
            let (store, name, problem) = (store.clone(), name.clone(), error.to_string());
            match error.kind() {
                io::ErrorKind::NotFound => StoreError::Missing { store, name },
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                    StoreError::Full { store, problem }
                }
                io::ErrorKind::PermissionDenied => StoreError::Refused {
                    store,
                    action,
                    name,
                    problem,
                },
                _ => StoreError::Failed {
                    store,
                    action,
                    name,
                    problem,
                },
            }
        }
    }
}

/// Maps `NotFound` to `None`. After any other error, the file may still exist.
fn none_if_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Converts files to objects, skipping partial files.
fn objects(files: Vec<(String, Metadata)>) -> impl Iterator<Item = StoredObject> {
    let complete = files
        .into_iter()
        .filter(|(name, _)| !name.ends_with(PARTIAL_SUFFIX));
    complete.map(|(name, metadata)| StoredObject {
        name,
        bytes: metadata.len(),
        written_at: metadata
            .modified()
            .ok()
            .and_then(|time| time.try_into().ok()),
        is_archived: false,
    })
}

impl Store for DirectoryStore {
    fn name(&self) -> String {
        os::path::to_file_url(&self.root)
    }

    fn list(&self, dir: &str) -> Result<Vec<StoredObject>, StoreError> {
        Ok(objects(self.files(dir)?).collect())
    }

    /// Does not descend into the skipped directories.
    fn list_from(&self, dir: &str, first: &str) -> Result<Vec<StoredObject>, StoreError> {
        self.check_root("list")?;
        let first = format!("{dir}/{first}");
        let mut entries = self.entries(dir)?;
        entries.retain(|(name, _)| *name >= first);
        let (dirs, mut rest): (Vec<_>, Vec<_>) = entries
            .into_iter()
            .partition(|(_, metadata)| metadata.is_dir());
        rest.retain(|(_, metadata)| metadata.is_file());
        let mut listed: Vec<_> = objects(rest).collect();
        for (dir, _) in dirs {
            listed.extend(self.list(&dir)?);
        }
        Ok(listed)
    }

    fn list_dirs(&self, dir: &str) -> Result<Vec<String>, StoreError> {
        self.check_root("list")?;
        let mut entries = self.entries(dir)?;
        entries.retain(|(_, metadata)| metadata.is_dir());
        Ok(entries.into_iter().map(|(name, _)| name).collect())
    }

    fn directory(&self) -> Option<&Path> {
        Some(&self.root)
    }

    fn remove_unfinished(&self, dir: &str) -> Result<(), StoreError> {
        let is_old = |metadata: &Metadata| {
            let changed = metadata.modified().ok();
            let age = changed.and_then(|changed| SystemTime::now().duration_since(changed).ok());
            age.is_some_and(|age| age > ABANDONED_AFTER)
        };
        for (name, metadata) in self.files(dir)? {
            if name.ends_with(PARTIAL_SUFFIX) && is_old(&metadata) {
                self.remove(&name)?;
            }
        }
        Ok(())
    }

    fn put(&self, name: &str, bytes: Bytes) -> Result<PutOutcome, StoreError> {
        let failed = self.map_io_error("write", name);
        self.check_root("write")?;
        let path = self.root.join(name);
        if path.symlink_metadata().is_ok() {
            return Ok(PutOutcome::Exists);
        }
        if let Some(parent) = path.parent() {
            durable_file::create_dir_all(parent).map_err(&failed)?;
        }
        // Names are random or chosen under a lock, so there is no concurrent writer.
        let partial = self.root.join(format!("{name}{PARTIAL_SUFFIX}"));
        if partial.symlink_metadata().is_ok() {
            durable_file::remove_file(&partial).map_err(&failed)?;
        }
        let written = durable_file::write(&partial, &bytes)
            .and_then(|()| durable_file::move_to(&partial, &path));
        if let Err(error) = written {
            // Free the space, in case the disk is full.
            let _ = durable_file::remove_file(&partial);
            return Err(failed(error));
        }
        let _ = self.throttle.advance(bytes.len() as u64);
        Ok(PutOutcome::Created)
    }

    fn overwrite(&self, name: &str, bytes: Bytes) -> Result<(), StoreError> {
        self.check_root("overwrite")?;
        std::fs::write(self.root.join(name), bytes).map_err(self.map_io_error("overwrite", name))
    }

    fn get(&self, name: &str, max_bytes: u64) -> Result<Bytes, StoreError> {
        let failed = self.map_io_error("read", name);
        let path = self.root.join(name);
        let bytes = path.metadata().map_err(&failed)?.len();
        if bytes > max_bytes {
            return Err(StoreError::TooLarge {
                store: self.name(),
                name: name.into(),
                bytes,
                max_bytes,
            });
        }
        Ok(read_small(&path, max_bytes).map_err(failed)?.into())
    }

    fn size(&self, name: &str) -> Result<Option<u64>, StoreError> {
        self.check_root("read")?;
        let found = none_if_missing(self.root.join(name).metadata())
            .map_err(self.map_io_error("read", name))?;
        let file = found.filter(Metadata::is_file);
        Ok(file.map(|metadata| metadata.len()))
    }

    fn get_range(&self, name: &str, start: u64, bytes: u64) -> Result<Bytes, StoreError> {
        let read = || {
            let mut file = std::fs::File::open(self.root.join(name))?;
            file.seek(io::SeekFrom::Start(start))?;
            let mut part = Vec::new();
            file.take(bytes).read_to_end(&mut part)?;
            Ok(part.into())
        };
        read().map_err(self.map_io_error("read", name))
    }

    fn remove(&self, name: &str) -> Result<(), StoreError> {
        let path = self.root.join(name);
        match durable_file::remove_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            removed => removed.map_err(self.map_io_error("delete", name))?,
        }
        // Remove parent directories that became empty.
        for dir in path.ancestors().skip(1) {
            if dir == self.root || !dir.starts_with(&self.root) || std::fs::remove_dir(dir).is_err()
            {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unmounted_share_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let store = DirectoryStore::new(&dir.path().join("share"), None);
        let error = store.list("a").unwrap_err().to_string();
        assert!(error.contains("mount the disk"), "{error}");
        assert!(store.put("a/b", Bytes::new()).is_err());
        assert!(!dir.path().join("share").exists());
    }

    #[test]
    fn io_error_is_not_treated_as_missing() {
        let of = |kind: io::ErrorKind| {
            none_if_missing::<()>(Err(kind.into())).map_err(|error| error.kind())
        };
        assert_eq!(of(io::ErrorKind::NotFound), Ok(None));
        for other in [
            io::ErrorKind::PermissionDenied,
            io::ErrorKind::StaleNetworkFileHandle,
        ] {
            assert_eq!(of(other), Err(other));
        }
    }

    #[test]
    fn objects_are_write_once_and_empty_directories_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let store = DirectoryStore::new(dir.path(), None);
        assert_eq!(store.put("a/b/c", "1".into()).unwrap(), PutOutcome::Created);
        assert_eq!(store.put("a/b/c", "2".into()).unwrap(), PutOutcome::Exists);
        assert_eq!(store.get("a/b/c", 9).unwrap(), "1");
        assert!(matches!(
            store.get("a/b/c", 0),
            Err(StoreError::TooLarge { .. })
        ));
        let listed = store.list("a").unwrap();
        let listed: Vec<_> = listed.iter().map(|one| (&*one.name, one.bytes)).collect();
        assert_eq!(listed, [("a/b/c", 1)]);
        assert_eq!(store.list_dirs("a").unwrap(), ["a/b"]);
        assert_eq!(store.list_from("a", "b").unwrap().len(), 1);
        assert_eq!(store.list_from("a", "c").unwrap(), []);
        store.remove("a/b/c").unwrap();
        store.remove("a/b/c").unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn abandoned_partial_files_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let store = DirectoryStore::new(dir.path(), None);
        store.put("a/b", "1".into()).unwrap();
        let left = dir.path().join("a/c.partial");
        std::fs::write(&left, "half").unwrap();
        store.remove_unfinished("a").unwrap();
        assert!(left.exists());
        let file = std::fs::File::open(&left).unwrap();
        let yesterday = SystemTime::now() - ABANDONED_AFTER - Duration::from_secs(1);
        file.set_modified(yesterday).unwrap();
        store.remove_unfinished("a").unwrap();
        assert!(!left.exists() && dir.path().join("a/b").exists());
    }
}
