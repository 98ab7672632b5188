//! Inspects a filesystem: its free space, how much of that backups may use, and whether its
//! contents are lost on reboot.

use super::error::RepositoryError;
use disk::scratch_file;
use os::Filesystem;
use policy::retention::disk_budget::DiskBudget;
use std::fs::File;
use std::path::Path;

const RESERVE_PERCENT: u64 = 15;
const MAX_RESERVE_BYTES: u64 = 10 << 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FilesystemSpace {
    /// The space that `df` reports as available.
    pub free_bytes: u64,
    pub total_bytes: u64,
}

impl FilesystemSpace {
    pub fn measure(dir: &Path) -> Result<Self, RepositoryError> {
        let space =
            os::fs::space(dir).map_err(RepositoryError::io("check the free space in", dir))?;
        Ok(FilesystemSpace {
            free_bytes: space.free_bytes,
            total_bytes: space.total_bytes,
        })
    }

    /// Returns the budget for backups of this size in `root`, whose space this is.
    #[must_use]
    pub fn budget(&self, root: &Path, reserve_bytes: Option<u64>, backup_bytes: u64) -> DiskBudget {
        let shared_bytes = (!os::storage::is_whole_filesystem(root)).then_some(self.total_bytes);
        DiskBudget::new(
            self.reserve_bytes(reserve_bytes),
            shared_bytes,
            backup_bytes,
        )
    }

    pub fn reserve_bytes(&self, configured: Option<u64>) -> u64 {
        configured.unwrap_or_else(|| self.default_reserve_bytes())
    }

    /// Returns whether `bytes` can be written without using the reserve.
    pub fn has_space_for(&self, bytes: u64, reserve_bytes: Option<u64>) -> bool {
        self.free_bytes >= self.reserve_bytes(reserve_bytes).saturating_add(bytes)
    }

    /// Returns 15% of the filesystem, but at most 10 GiB.
    pub fn default_reserve_bytes(&self) -> u64 {
        (self.total_bytes / 100 * RESERVE_PERCENT).min(MAX_RESERVE_BYTES)
    }
}

/// Returns whether `dir` is known to be in memory. `file` must be a file that we wrote in it.
pub(super) fn is_in_memory(dir: &Path, file: &Path) -> bool {
    match os::storage::filesystem(dir) {
        Some(Filesystem::Memory) => true,
        // A pod cannot see the upper layer, which holds written files. But overlayfs forwards
        // FIEMAP to it (Linux: `ovl_fiemap`), and only disk filesystems support that.
        Some(Filesystem::Overlay) => File::open(file).is_ok_and(|file| {
            let first = os::storage::extents(&file).next();
            first.is_some_and(|extent| {
                extent.is_err_and(|error| error.kind() == std::io::ErrorKind::Unsupported)
            })
        }),
        _ => false,
    }
}

/// Returns whether files in `dir` can share blocks, or may be able to if the disk is failing.
pub fn supports_reflinks(dir: &Path) -> bool {
    let probe = || {
        os::storage::try_reflink(
            &scratch_file::create_file(dir)?,
            &scratch_file::create_file(dir)?,
        )
    };
    match os::storage::filesystem(dir) {
        Some(Filesystem::Btrfs) => true,
        // XFS can be formatted without them.
        Some(Filesystem::Xfs) => probe().unwrap_or(true),
        _ => false,
    }
}
