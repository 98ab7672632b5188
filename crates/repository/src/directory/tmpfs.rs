//! Detects directories on in-memory filesystems, whose contents are lost on reboot.

use std::fs::File;
use std::path::Path;

// `statfs(2)`
const TMPFS: i64 = 0x0102_1994;
const RAMFS: i64 = 0x8584_58f6;
const OVERLAYFS: i64 = 0x794c_7630;

/// Returns whether `dir` is known to be in memory. `file` must be a file that we wrote in it.
pub(super) fn is_in_memory(dir: &Path, file: &Path) -> bool {
    let Ok(stat) = rustix::fs::statfs(dir) else {
        return false;
    };
    match stat.f_type {
        TMPFS | RAMFS => true,
        // A pod cannot see the upper layer, which holds written files. But overlayfs forwards
        // FIEMAP to it (Linux: `ovl_fiemap`), and only disk filesystems support that.
        OVERLAYFS => File::open(file).is_ok_and(|file| {
            let first = fiemap::Fiemap::new(file).next();
            first.is_some_and(|extent| {
                extent.is_err_and(|error| error.kind() == std::io::ErrorKind::Unsupported)
            })
        }),
        _ => false,
    }
}
