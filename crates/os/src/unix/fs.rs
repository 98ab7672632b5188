//! Opens, locks and syncs files, and controls who can access them.

use crate::Space;
use rustix::fs::OFlags;
use rustix::io::Errno;
use std::fs::{DirBuilder, File, FileType, Metadata, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

pub use std::os::unix::fs::FileExt;

/// The raw error code for a full disk.
pub const NO_SPACE: i32 = Errno::NOSPC.raw_os_error();
/// The raw error code for a failing disk.
pub const IO_ERROR: i32 = Errno::IO.raw_os_error();

const PRIVATE_DIR_MODE: u32 = 0o700;
const PRIVATE_FILE_MODE: u32 = 0o600;

fn with_flags(flags: OFlags) -> OpenOptions {
    let mut options = OpenOptions::new();
    options.custom_flags(flags.bits().cast_signed());
    options
}

/// Returns options that open any type of file, including a directory, without blocking on a pipe.
pub fn nonblocking() -> OpenOptions {
    with_flags(OFlags::NONBLOCK)
}

/// Like [`nonblocking`], but does not follow a symlink.
pub fn nonblocking_no_follow() -> OpenOptions {
    with_flags(OFlags::NONBLOCK | OFlags::NOFOLLOW)
}

/// Creates a new file that no other user can open at any time, even in a shared directory.
pub fn create_private(path: &Path) -> io::Result<File> {
    open_private(
        File::options().read(true).write(true).create_new(true),
        path,
    )
}

/// Opens a file that only its owner can access if `options` creates it.
pub fn open_private(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    options.mode(PRIVATE_FILE_MODE).open(path)
}

/// Creates a directory that only its owner can access.
pub fn create_private_dir(builder: &mut DirBuilder, path: &Path) -> io::Result<()> {
    builder.mode(PRIVATE_DIR_MODE).create(path)
}

/// Creates a private directory with a random name. The caller must remove it.
pub fn create_private_dir_in(name: &mut tempfile::Builder, parent: &Path) -> io::Result<PathBuf> {
    let permissions = Permissions::from_mode(PRIVATE_DIR_MODE);
    Ok(name.permissions(permissions).tempdir_in(parent)?.keep())
}

/// Marks a directory as in use until the result is dropped. Fails with
/// [`io::ErrorKind::WouldBlock`] if another process is claiming it.
pub fn hold_dir(path: &Path) -> io::Result<File> {
    let dir = with_flags(OFlags::DIRECTORY | OFlags::NOFOLLOW)
        .read(true)
        .open(path)?;
    dir.try_lock()?;
    Ok(dir)
}

/// Holds one of this user's private directories, unless another process holds it.
pub fn claim_abandoned_dir(path: &Path) -> Option<File> {
    let dir = hold_dir(path).ok()?;
    let metadata = dir.metadata().ok()?;
    (is_own(&metadata) && metadata.mode() & 0o777 == PRIVATE_DIR_MODE).then_some(dir)
}

/// Opens a directory for [`sync_dir`].
pub fn open_dir(path: &Path) -> io::Result<File> {
    File::open(path)
}

pub fn sync_dir(dir: &File) -> io::Result<()> {
    sync(dir)
}

pub fn sync(file: &File) -> io::Result<()> {
    file.sync_all().or_else(|error| retry_sync(file, error))
}

pub fn sync_data(file: &File) -> io::Result<()> {
    file.sync_data().or_else(|error| retry_sync(file, error))
}

/// On macOS, the standard library syncs with `F_FULLFSYNC`, which SMB mounts reject (Go:
/// `internal/poll/fd_fsync_darwin.go`).
fn retry_sync(file: &File, error: io::Error) -> io::Result<()> {
    if cfg!(target_os = "macos") && Errno::from_io_error(&error) == Some(Errno::NOTSUP) {
        return Ok(rustix::fs::fsync(file)?);
    }
    Err(error)
}

/// Renames a file or directory. Windows cannot rename a directory while a file in it is open.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::rename(from, to)
}

pub fn symlink(target: &Path, link: &Path) -> io::Result<()> {
    std::os::unix::fs::symlink(target, link)
}

/// Returns the permission bits, if the system has them.
pub fn mode(metadata: &Metadata) -> Option<u32> {
    Some(metadata.mode() & 0o7777)
}

pub fn permissions(mode: u32) -> io::Result<Permissions> {
    Ok(Permissions::from_mode(mode))
}

/// Returns the user and group IDs.
pub fn owner(metadata: &Metadata) -> io::Result<(u32, u32)> {
    Ok((metadata.uid(), metadata.gid()))
}

/// Returns whether the file has the current user's ID.
pub fn is_own(metadata: &Metadata) -> bool {
    metadata.uid() == rustix::process::geteuid().as_raw()
}

/// Changes the owner without following a symlink.
pub fn set_owner(path: &Path, user: u32, group: u32) -> io::Result<()> {
    std::os::unix::fs::lchown(path, Some(user), Some(group))
}

/// Identifies the filesystem that contains `path`.
pub fn device(path: &Path) -> io::Result<u64> {
    Ok(path.metadata()?.dev())
}

/// Identifies a file regardless of its name.
pub fn file_id(path: &Path) -> io::Result<(u64, u64)> {
    path.metadata().map(|file| (file.dev(), file.ino()))
}

pub fn link_count(path: &Path) -> io::Result<u64> {
    Ok(path.metadata()?.nlink())
}

pub fn allocated_bytes(metadata: &Metadata) -> u64 {
    const SECTOR_BYTES: u64 = 512;
    metadata.blocks() * SECTOR_BYTES
}

/// Describes a file that is neither a regular file nor a directory.
pub fn describe_special(kind: FileType) -> &'static str {
    if kind.is_fifo() {
        "a named pipe"
    } else if kind.is_char_device() || kind.is_block_device() {
        "a device"
    } else {
        "a special file"
    }
}

pub fn space(path: &Path) -> io::Result<Space> {
    let stat = rustix::fs::statvfs(path)?;
    Ok(Space {
        free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
        total_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
    })
}
