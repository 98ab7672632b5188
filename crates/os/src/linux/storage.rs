//! Uses storage features that only Linux has, such as direct I/O, reflinks and extent maps.

use crate::{Extent, Filesystem};
use fiemap::{Fiemap, FiemapExtentFlags};
use rustix::fs::{
    Advice, AtFlags, CWD, FallocateFlags, OFlags, RenameFlags, SeekFrom, StatFs, StatxAttributes,
    StatxFlags, XattrFlags,
};
use rustix::io::Errno;
use rustix::rand::{GetRandomFlags, getrandom};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

const SELINUX_LABEL: &str = "security.selinux";

/// Asks the kernel to drop the file's clean pages from the page cache.
pub fn evict_from_cache(file: &File) {
    let _ = rustix::fs::fadvise(file, 0, None, Advice::DontNeed);
}

pub fn disable_readahead(file: &File) {
    let _ = rustix::fs::fadvise(file, 0, None, Advice::Random);
}

/// Opens a file for reading with O_DIRECT.
pub fn open_direct(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .custom_flags(OFlags::DIRECT.bits().cast_signed())
        .open(path)
}

/// Returns true if O_DIRECT never falls back to the page cache for this file. btrfs falls back for
/// compressed files, and ext4 for journaled data. Returns false before Linux 6.1, which cannot
/// tell.
pub fn is_always_direct(file: &File) -> bool {
    let mask = StatxFlags::DIOALIGN;
    let is_btrfs = rustix::fs::fstatfs(file).ok().and_then(identify) == Some(Filesystem::Btrfs);
    let stat = rustix::fs::statx(file, c"", AtFlags::EMPTY_PATH, mask);
    let has_direct_io =
        stat.is_ok_and(|stat| stat.stx_mask & mask.bits() != 0 && stat.stx_dio_mem_align > 0);
    has_direct_io && !is_btrfs
}

/// Returns `None` for other filesystems, and on error.
pub fn filesystem(path: &Path) -> Option<Filesystem> {
    rustix::fs::statfs(path).ok().and_then(identify)
}

fn identify(stat: StatFs) -> Option<Filesystem> {
    // `statfs(2)`
    const BTRFS: i64 = 0x9123_683e;
    const OVERLAYFS: i64 = 0x794c_7630;
    const RAMFS: i64 = 0x8584_58f6;
    const TMPFS: i64 = 0x0102_1994;
    const XFS: i64 = 0x5846_5342;
    match stat.f_type {
        BTRFS => Some(Filesystem::Btrfs),
        OVERLAYFS => Some(Filesystem::Overlay),
        RAMFS | TMPFS => Some(Filesystem::Memory),
        XFS => Some(Filesystem::Xfs),
        _ => None,
    }
}

pub fn extents(file: &File) -> impl Iterator<Item = io::Result<Extent>> {
    Fiemap::new(file).map(|extent| {
        let extent = extent?;
        let unallocated = FiemapExtentFlags::UNKNOWN
            | FiemapExtentFlags::DATA_INLINE
            | FiemapExtentFlags::DELALLOC;
        let range = extent.fe_physical..extent.fe_physical.saturating_add(extent.fe_length);
        Ok(Extent {
            physical: (!extent.fe_flags.intersects(unallocated)).then_some(range),
            is_shared: extent.fe_flags.contains(FiemapExtentFlags::SHARED),
        })
    })
}

/// Skips the hole at `offset`, if any. Returns `None` if the rest of the file is a hole.
pub fn next_data(file: &File, offset: u64) -> Option<u64> {
    match rustix::fs::seek(file, SeekFrom::Data(offset)) {
        Err(Errno::NXIO) => None,
        // Not all filesystems report holes.
        start => Some(start.unwrap_or(offset)),
    }
}

pub fn next_hole(file: &File, offset: u64) -> Option<u64> {
    rustix::fs::seek(file, SeekFrom::Hole(offset)).ok()
}

/// Returns false if these files cannot share their blocks.
pub fn try_reflink(file: &File, source: &File) -> io::Result<bool> {
    match rustix::fs::ioctl_ficlone(file, source) {
        Ok(()) => Ok(true),
        Err(Errno::OPNOTSUPP | Errno::XDEV | Errno::INVAL | Errno::NOSYS | Errno::NOTTY) => {
            Ok(false)
        }
        Err(error) => Err(error.into()),
    }
}

/// Copies `start..end` of `source` to the same offsets in `file`. Returns the offset from which the
/// caller must copy the rest.
pub fn copy_in_kernel(file: &File, source: &File, start: u64, end: u64) -> io::Result<u64> {
    let (mut from, mut to) = (start, start);
    while from < end {
        let len = usize::try_from(end - from).unwrap_or(usize::MAX);
        match rustix::fs::copy_file_range(source, Some(&mut from), file, Some(&mut to), len) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) | Err(Errno::INTR) => {}
            Err(Errno::OPNOTSUPP | Errno::XDEV | Errno::INVAL | Errno::NOSYS | Errno::PERM) => {
                break;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(from)
}

pub fn punch_hole(file: &File, offset: u64, bytes: u64) -> io::Result<()> {
    let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    Ok(rustix::fs::fallocate(file, hole, offset, bytes)?)
}

/// Does nothing if the filesystem does not support preallocation.
pub fn preallocate(file: &File, bytes: u64) -> io::Result<()> {
    match rustix::fs::fallocate(file, FallocateFlags::empty(), 0, bytes) {
        Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Renames `from`, or fails if `to` exists. Returns false, without renaming, if the filesystem
/// cannot check that atomically.
pub fn try_rename_no_replace(from: &Path, to: &Path) -> io::Result<bool> {
    match rustix::fs::renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        Ok(()) => Ok(true),
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Returns true if `dir` is a mount point, including a bind mount.
pub fn is_mount(dir: &Path) -> io::Result<bool> {
    let stat = rustix::fs::statx(CWD, dir, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty())?;
    Ok(stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

pub fn selinux_label(path: &Path) -> io::Result<Option<Vec<u8>>> {
    // A label is typically about 50 bytes.
    let mut label = [0; 4096];
    match rustix::fs::lgetxattr(path, SELINUX_LABEL, &mut label) {
        Ok(length) => Ok(label.get(..length).map(Vec::from)),
        Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

pub fn set_selinux_label(path: &Path, label: &[u8]) -> io::Result<()> {
    Ok(rustix::fs::lsetxattr(
        path,
        SELINUX_LABEL,
        label,
        XattrFlags::empty(),
    )?)
}

/// Returns whether an error indicates lost data. A bad sector is `EIO` or `ENODATA` (Linux:
/// `block/blk-core.c`, `blk_errors`). A checksum mismatch is `EIO` on btrfs, and `EBADMSG` or
/// `EUCLEAN` on ext4 and XFS (`EFSBADCRC` and `EFSCORRUPTED` in their headers).
pub fn is_bad_sector(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    errno.is_some_and(|errno| {
        [Errno::IO, Errno::NODATA, Errno::BADMSG, Errno::UCLEAN].contains(&errno)
    })
}

/// Reads random bytes from the kernel, and returns their number.
pub fn read_random(bytes: &mut [u8]) -> io::Result<usize> {
    Ok(getrandom(bytes, GetRandomFlags::empty())?)
}

/// Returns whether the filesystem is known to be local, so that this kernel sees every reader and
/// writer of a file, and reads always return the latest write.
pub fn is_local(path: &Path) -> bool {
    // ext4, ZFS, F2FS and bcachefs (`statfs(2)`)
    const OTHERS: [i64; 4] = [0xef53, 0x2fc1_2fc1, 0xf2f5_2010, 0xca45_1a4e];
    rustix::fs::statfs(path)
        .is_ok_and(|stat| OTHERS.contains(&stat.f_type) || identify(stat).is_some())
}

/// Returns whether `dir` is the top directory of its filesystem, also when seen through a bind
/// mount in a container.
pub fn is_whole_filesystem(dir: &Path) -> bool {
    let find = || {
        let dir = dir
            .canonicalize()
            .ok()
            .filter(|dir| is_mount(dir).unwrap_or(true))?;
        let dir = dir.to_str()?.replace(' ', "\\040");
        // The fourth field is the mounted directory, and the fifth is the mount point
        // (`proc_pid_mountinfo(5)`). A ZFS dataset shares its space with the rest of its pool.
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").ok()?;
        let mount = mounts
            .lines()
            .rfind(|line| line.split(' ').nth(4) == Some(&dir))?;
        Some(mount.split(' ').nth(3)? == "/" && !mount.contains(" - zfs "))
    };
    find().unwrap_or(false)
}
