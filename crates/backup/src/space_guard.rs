//! Protects the free space reserve while a backup is written.

use super::error::{BackupRunError, Result};
use repository::directory::Repository;

/// The number of bytes between two free space checks.
pub(crate) const SPACE_CHECK_BYTES: u64 = 64 << 20;

#[derive(Clone)]
pub(crate) struct SpaceGuard {
    pub(crate) repository: Repository,
    pub(crate) reserve_bytes: u64,
}

impl SpaceGuard {
    pub(crate) fn check(&self) -> Result<()> {
        self.check_for(0)
    }

    /// Fails if writing `needed_bytes` would use up part of the reserve.
    pub(crate) fn check_for(&self, needed_bytes: u64) -> Result<()> {
        let free_bytes = self.repository.space()?.free_bytes;
        if free_bytes < self.reserve_bytes.saturating_add(needed_bytes) {
            return Err(BackupRunError::InsufficientSpace {
                free_bytes,
                needed_bytes: needed_bytes.max(SPACE_CHECK_BYTES),
                reserve_bytes: self.reserve_bytes,
            });
        }
        Ok(())
    }
}
