//! Keeps an expired snapshot, so that the next backup writes only the blocks that differ from it.
//!
//! The file is never part of a published backup while it is modified, and nothing is assumed about
//! its contents. A crash at any step therefore costs at most one full write.
//!
//! Only the file is reused, not its directory, which may be a shell's working directory or be
//! mounted in a container.

use super::error::RepositoryError;
use super::file_names::{SPARE_FILE, snapshot_file};
use super::repository::{LockedRepository, Repository};
use disk::durable_file;
use std::io;
use std::path::{Path, PathBuf};

const PRIVATE_MODE: u32 = 0o600;

impl Repository {
    pub fn spare_path(&self) -> PathBuf {
        self.root().join(SPARE_FILE)
    }

    /// Returns the disk space that the next backup can take over.
    pub fn spare_bytes(&self) -> u64 {
        let metadata = self.spare_path().symlink_metadata();
        metadata.map_or(0, |metadata| os::fs::allocated_bytes(&metadata))
    }
}

impl LockedRepository {
    /// Like [`remove`](Self::remove), but keeps the snapshot as the spare file if possible.
    pub(crate) fn recycle(
        &self,
        name: &str,
        on_error: impl FnOnce(io::Error),
    ) -> Result<bool, RepositoryError> {
        self.remove_after(name, |hidden| {
            // The target of a symlink is not ours to change.
            if !hidden.is_symlink() {
                self.keep_as_spare(&hidden.join(snapshot_file(name)))
                    .unwrap_or_else(on_error);
            }
        })
    }

    /// Makes an unpublished snapshot the spare file.
    pub fn keep_as_spare(&self, snapshot: &Path) -> io::Result<()> {
        durable_file::move_to(snapshot, &self.spare_path())
    }

    pub fn remove_spare(&self) -> Result<(), RepositoryError> {
        let path = self.spare_path();
        if path.symlink_metadata().is_err() {
            return Ok(());
        }
        durable_file::remove_file(&path).map_err(RepositoryError::io("remove", &path))
    }

    /// Returns whether there is a spare file, and shortens it to `max_bytes`. Fails if anyone could
    /// notice that it is overwritten, such as a user who is still copying the expired backup.
    pub fn claim_spare(&self, max_bytes: u64) -> io::Result<bool> {
        let path = self.spare_path();
        let Ok(metadata) = path.symlink_metadata() else {
            return Ok(false);
        };
        // The new backup would inherit them.
        if !metadata.is_file()
            || !os::fs::is_own(&metadata)
            || os::fs::mode(&metadata) != Some(PRIVATE_MODE)
        {
            return Err(io::Error::other("its owner or permissions were changed"));
        }
        if os::fs::link_count(&path)? != 1 {
            return Err(io::Error::other("it has another hard link"));
        }
        let file = durable_file::open_to_overwrite(&path)?;
        if os::node::is_open_elsewhere(&file)? {
            return Err(io::Error::other("it is still open"));
        }
        durable_file::set_len(&file, metadata.len().min(max_bytes))?;
        // The comparison must see what is on the disk, also after an abandoned attempt.
        durable_file::sync(&file)?;
        Ok(true)
    }
}
