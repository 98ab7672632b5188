//! Stages a backup in a hidden directory until it is published.

use super::error::RepositoryError;
use super::file_names::parse_backup_time;
use disk::durable_file;
use disk::staging_dir::HiddenStagingDir;
use std::any::Any;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The hidden directory of an unpublished backup. It is removed on drop unless published.
pub struct StagingDir {
    name: String,
    dir: PathBuf,
    final_path: PathBuf,
    is_finished: bool,
    /// The repository lock, held until the directory is removed. `None` outside a repository.
    lock: Option<Arc<dyn Any + Send + Sync>>,
    /// Outside a repository, marks the directory as in use.
    _hidden: Option<HiddenStagingDir>,
}

impl StagingDir {
    pub(super) fn in_repository(
        lock: Arc<dyn Any + Send + Sync>,
        final_path: PathBuf,
        name: String,
        dir: PathBuf,
    ) -> Result<Self, RepositoryError> {
        durable_file::create_dir(&dir).map_err(RepositoryError::io("create", &dir))?;
        Ok(StagingDir {
            final_path,
            name,
            dir,
            is_finished: false,
            lock: Some(lock),
            _hidden: None,
        })
    }

    /// Creates a directory next to `final_path` for an incoming backup. Several can arrive concurrently.
    pub(crate) fn next_to(final_path: &Path, name: &str) -> Result<Self, RepositoryError> {
        let parent = final_path.parent().unwrap_or(final_path);
        let hidden = HiddenStagingDir::create(parent, name, ".partial-", |name| {
            parse_backup_time(name).is_some()
        });
        let hidden = hidden.map_err(RepositoryError::io("create a directory in", parent))?;
        Ok(StagingDir {
            name: name.into(),
            dir: hidden.path.clone(),
            final_path: final_path.into(),
            is_finished: false,
            lock: None,
            _hidden: Some(hidden),
        })
    }

    /// Returns whether the creator holds the repository lock, and so decides the backup's position.
    pub(crate) fn is_in_repository(&self) -> bool {
        self.lock.is_some()
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the backup's directory after publication.
    pub fn final_path(&self) -> &Path {
        &self.final_path
    }

    /// Returns a file's path before publication.
    #[must_use]
    pub fn path(&self, file: &str) -> PathBuf {
        self.dir.join(file)
    }

    /// Publishes the backup. All its files must have been synced.
    pub fn publish(mut self) -> Result<PathBuf, RepositoryError> {
        durable_file::publish(&self.dir, &self.final_path)
            .map_err(RepositoryError::io("publish", &self.final_path))?;
        self.is_finished = true;
        Ok(self.final_path.clone())
    }

    /// Removes the directory. If that fails, the next run in the repository does it.
    pub fn discard(mut self) {
        self.is_finished = true;
        let _ = durable_file::remove_recursive(&self.dir);
    }
}

impl Drop for StagingDir {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        match self.lock.take() {
            // The disk may hang, and this thread handles signals, so remove it on another thread.
            Some(lock) => {
                let dir = self.dir.clone();
                std::thread::spawn(move || {
                    let _ = durable_file::remove_recursive(&dir);
                    drop(lock);
                });
            }
            None => {
                let _ = durable_file::remove_recursive(&self.dir);
            }
        }
    }
}
