//! At most one backup server works on a repository. Others wait, so that a node with two of them has no double load.
//!
//! This is not the lock of a run: commands can work beside a server.

use super::error::RepositoryError;
use super::lock_file;
use super::names::{CLAIM_FILE, SEAT_FILE};
use crate::directory::handle::Repository;
use std::fs::File;
use std::path::Path;

/// The right to be the server of a repository, until it is dropped or the process ends.
#[derive(Debug)]
pub struct Seat {
    _file: File,
}

impl Seat {
    /// Takes the seat. Creates the repository if it does not exist. Returns `None` if another process has the seat.
    ///
    /// # Errors
    /// The file of the seat cannot be created or locked.
    pub fn take(root: &Path) -> Result<Option<Seat>, RepositoryError> {
        let repository = Repository::create(root)?;
        let path = repository.root().join(SEAT_FILE);
        Ok(lock_file::lock(&path)?.map(|file| Seat { _file: file }))
    }

    /// Asks the server that has the seat to leave it, until the result is dropped.
    ///
    /// # Errors
    /// The file of the claim cannot be created or locked.
    pub fn claim(root: &Path) -> Result<Option<Seat>, RepositoryError> {
        Ok(lock_file::lock(&root.join(CLAIM_FILE))?.map(|file| Seat { _file: file }))
    }

    /// Whether another process claims the seat. Creates nothing.
    ///
    /// # Errors
    /// The file of the claim cannot be opened or locked.
    pub fn is_claimed(root: &Path) -> Result<bool, RepositoryError> {
        lock_file::is_locked(&root.join(CLAIM_FILE))
    }

    /// Whether another process has the seat. Creates nothing.
    ///
    /// # Errors
    /// The file of the seat cannot be opened or locked.
    pub fn is_taken(root: &Path) -> Result<bool, RepositoryError> {
        lock_file::is_locked(&root.join(SEAT_FILE))
    }
}
