//! Space on a filesystem.

use super::error::RepositoryError;
use std::path::Path;

/// The default reserve of free space: this part of the filesystem, but at most `MAX_RESERVE_BYTES`.
const RESERVE_PERCENT: u64 = 15;
const MAX_RESERVE_BYTES: u64 = 10 << 30;

/// The space of a filesystem.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// Free bytes, as `df` reports them as available.
    pub free_bytes: u64,
    /// Size of the filesystem, in bytes.
    pub total_bytes: u64,
}

impl Space {
    /// The space of the filesystem of a directory.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn at(dir: &Path) -> Result<Self, RepositoryError> {
        let stat = rustix::fs::statvfs(dir)
            .map_err(|error| RepositoryError::io("check the free space in", dir)(error.into()))?;
        Ok(Space {
            free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
            total_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
        })
    }

    /// Whether there is space for history that nobody has asked for: a fifth of the filesystem is free, or a backup is so small that all of it takes next to
    /// nothing. kubelet reports a disk as full at a tenth.
    #[must_use]
    pub fn has_room_for_history(&self, backup_bytes: u64) -> bool {
        const PART: u64 = 5;
        const SMALL_PART: u64 = 1000;
        self.free_bytes >= self.total_bytes / PART || self.free_bytes / SMALL_PART >= backup_bytes
    }

    /// How many backups fit in the part of the filesystem that history can use, if each takes its whole size.
    #[must_use]
    pub fn fitting_history(&self, backup_bytes: u64) -> u64 {
        const PART: u64 = 10;
        self.total_bytes / PART / backup_bytes.max(1)
    }

    /// The reserve that is set, or the default one.
    pub fn reserve_bytes(&self, set: Option<u64>) -> u64 {
        set.unwrap_or_else(|| self.default_reserve_bytes())
    }

    /// Whether so much can be written without touching the reserve.
    pub fn has_room_for(&self, bytes: u64, reserve_bytes: Option<u64>) -> bool {
        self.free_bytes >= self.reserve_bytes(reserve_bytes).saturating_add(bytes)
    }

    /// The default reserve of free space: 15 % of the filesystem, but at most 10 GiB.
    #[must_use]
    pub fn default_reserve_bytes(&self) -> u64 {
        (self.total_bytes / 100 * RESERVE_PERCENT).min(MAX_RESERVE_BYTES)
    }
}
