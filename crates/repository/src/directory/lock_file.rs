//! Provides advisory file locks between processes.

use super::error::RepositoryError;
use disk::durable_file;
use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;

/// Locks a file, creating it if needed. Returns `None` if another process holds the lock.
pub(crate) fn lock(path: &Path) -> Result<Option<File>, RepositoryError> {
    let file = match durable_file::create(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            open(path).map_err(RepositoryError::io("open", path))?
        }
        Err(error) => return Err(RepositoryError::io("create", path)(error)),
    };
    let is_free = is_acquired(file.try_lock(), path)?;
    Ok(is_free.then_some(file))
}

/// Returns whether another process holds the lock, without creating the file.
pub(crate) fn is_locked(path: &Path) -> Result<bool, RepositoryError> {
    let file = match open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(RepositoryError::io("open", path)(error)),
    };
    is_acquired(file.try_lock_shared(), path).map(|is_free| !is_free)
}

/// Opens any existing file for locking, without following a symlink or blocking on a pipe.
fn open(path: &Path) -> io::Result<File> {
    os::fs::nonblocking_no_follow().read(true).open(path)
}

fn is_acquired(attempt: Result<(), TryLockError>, path: &Path) -> Result<bool, RepositoryError> {
    match attempt {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(error) => Err(RepositoryError::io("lock", path)(error.into())),
    }
}
