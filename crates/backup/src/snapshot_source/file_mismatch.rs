//! Stops a node from copying etcd's database file once a copy has differed from the member. The
//! copy had passed all other checks, so they can no longer be relied on.
//!
//! The marker is a file of its own, so that older versions keep it and the user can remove it.

use disk::durable_file;
use repository::directory::{LockedRepository, Repository, RepositoryError};

const FILE: &str = ".file-copy-mismatch";

pub(crate) fn record_mismatch(
    repository: &LockedRepository,
    detail: &str,
) -> Result<(), RepositoryError> {
    let path = repository.root().join(FILE);
    durable_file::replace(&path, format!("{detail}\n").as_bytes())
        .map_err(RepositoryError::io("write", &path))
}

/// Returns a warning if the database file must not be copied.
pub fn file_copy_mismatch(repository: &Repository) -> Option<String> {
    let path = repository.root().join(FILE);
    path.exists().then(|| {
        format!(
            "a copy of etcd's database file did not match the member, so all snapshots are now \
             streamed. Check the member for corruption, and prefer streamed backups for a restore. \
             To copy the file again, remove {}",
            path.display()
        )
    })
}
