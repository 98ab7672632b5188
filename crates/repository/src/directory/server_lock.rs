//! Ensures that only one backup server works on a repository, so that a second one on the same node
//! waits instead of doubling the load.
//!
//! This is separate from the repository lock, so commands can run alongside a server.

use super::error::RepositoryError;
use super::file_names::{CLAIM_FILE, SERVER_LOCK_FILE};
use super::lock_file;
use crate::directory::repository::Repository;
use std::fs::File;
use std::path::Path;

/// Makes this process the repository's server, until it is dropped or the process exits.
#[derive(Debug)]
pub struct ServerLock {
    _file: File,
}

impl ServerLock {
    /// Acquires the lock, creating the repository if needed. Returns `None` if it is already held.
    pub fn try_acquire(root: &Path) -> Result<Option<ServerLock>, RepositoryError> {
        let repository = Repository::create(root)?;
        let path = repository.root().join(SERVER_LOCK_FILE);
        Ok(lock_file::lock(&path)?.map(|file| ServerLock { _file: file }))
    }

    /// Asks the current server to release the lock, for as long as the result is kept.
    pub fn claim(root: &Path) -> Result<Option<ServerLock>, RepositoryError> {
        Ok(lock_file::lock(&root.join(CLAIM_FILE))?.map(|file| ServerLock { _file: file }))
    }

    /// Returns whether another process is claiming the lock. Creates no files.
    pub fn is_claimed(root: &Path) -> Result<bool, RepositoryError> {
        lock_file::is_locked(&root.join(CLAIM_FILE))
    }

    /// Returns whether another process holds the lock. Creates no files.
    pub fn is_held(root: &Path) -> Result<bool, RepositoryError> {
        lock_file::is_locked(&root.join(SERVER_LOCK_FILE))
    }
}
