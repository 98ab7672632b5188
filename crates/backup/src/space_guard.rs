//! The reserve of free space, while a run writes.

use super::error::RunError;
use repository::directory::Repository;

/// The free space is checked again after this many bytes.
pub(crate) const SPACE_CHECK_BYTES: u64 = 64 << 20;

/// Checks the reserve of free space while a run writes.
#[derive(Clone)]
pub(crate) struct SpaceGuard {
    pub(crate) repository: Repository,
    pub(crate) reserve_bytes: u64,
}

impl SpaceGuard {
    pub(crate) fn check(&self) -> Result<(), RunError> {
        self.check_for(0)
    }

    /// Whether so many bytes can still be written.
    pub(crate) fn check_for(&self, needed_bytes: u64) -> Result<(), RunError> {
        let free_bytes = self.repository.space()?.free_bytes;
        if free_bytes < self.reserve_bytes.saturating_add(needed_bytes) {
            return Err(RunError::InsufficientSpace {
                free_bytes,
                needed_bytes: needed_bytes.max(SPACE_CHECK_BYTES),
                reserve_bytes: self.reserve_bytes,
            });
        }
        Ok(())
    }
}
