//! Whether a directory is in memory, so that a restart of the machine removes everything in it.

use std::fs::File;
use std::path::Path;

// `statfs(2)`
const TMPFS: i64 = 0x0102_1994;
const RAMFS: i64 = 0x8584_58f6;
const OVERLAYFS: i64 = 0x794c_7630;

/// `file` is a file of ours in the directory. Unknown is `false`.
pub(super) fn is_in_memory(dir: &Path, file: &Path) -> bool {
    let Ok(found) = rustix::fs::statfs(dir) else {
        return false;
    };
    match found.f_type {
        TMPFS | RAMFS => true,
        // Its upper layer has the files that are written, and a pod does not see that directory. An overlay asks the filesystem of the file
        // where its data is on the disk (Linux: `ovl_fiemap`). Those of disks know it, and those in memory do not.
        OVERLAYFS => File::open(file).is_ok_and(|file| {
            let first = fiemap::Fiemap::new(file).next();
            first.is_some_and(|place| {
                place.is_err_and(|error| error.kind() == std::io::ErrorKind::Unsupported)
            })
        }),
        _ => false,
    }
}
