//! Changes files so that the changes survive a power failure.
//!
//! A file or directory gets its final name through a single rename, after its contents are synced.
//! The rename is durable once the parent directory is synced.
//!
//! Every change to the disk goes through this module, one system call per step, so that tests can
//! kill the process before any step.

use crate::regular_file::RegularFile;
use etcd_file::ReadAt;
use os::fs::FileExt;
use os::storage;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

/// The sync interval for large files. If etcd shares the disk, its syncs wait for all dirty data.
pub const SYNC_INTERVAL_BYTES: u64 = 8 << 20;
pub const DIR_MODE: u32 = 0o700;

/// Injects faults in debug builds. Depending on the environment variables below, aborts the process
/// before the nth step or fails that step (`12:ENOSPC`).
#[cfg(debug_assertions)]
fn fault_point() -> io::Result<()> {
    use std::sync::LazyLock;
    use std::sync::atomic::{AtomicU64, Ordering};
    static KILLED_AT: LazyLock<Option<u64>> = LazyLock::new(|| {
        let step = std::env::var("LIFEBOAT_TEST_KILLED_AT_STEP").ok()?;
        step.parse().ok()
    });
    static FAILS_AT: LazyLock<Option<(u64, i32)>> = LazyLock::new(|| {
        let fault = std::env::var("LIFEBOAT_TEST_FAILS_AT_STEP").ok()?;
        let (step, errno) = fault.split_once(':')?;
        let errno = if errno == "ENOSPC" {
            os::fs::NO_SPACE
        } else {
            os::fs::IO_ERROR
        };
        Some((step.parse().ok()?, errno))
    });
    static STEPS: AtomicU64 = AtomicU64::new(0);
    let step = STEPS.fetch_add(1, Ordering::Relaxed) + 1;
    if *KILLED_AT == Some(step) {
        // Like SIGKILL, this runs no destructors and flushes nothing.
        std::process::abort();
    }
    match *FAILS_AT {
        Some((at, errno)) if at == step => Err(io::Error::from_raw_os_error(errno)),
        _ => Ok(()),
    }
}

#[cfg(not(debug_assertions))]
fn fault_point() -> io::Result<()> {
    Ok(())
}

/// Creates a new file that only its owner can access, because a backup contains the cluster's keys.
pub fn create(path: &Path) -> io::Result<File> {
    fault_point()?;
    os::fs::create_private(path)
}

/// Opens an existing file in order to overwrite parts of it. Does not follow a symlink.
pub fn open_to_overwrite(path: &Path) -> io::Result<File> {
    fault_point()?;
    os::fs::nonblocking_no_follow()
        .read(true)
        .write(true)
        .open(path)
}

/// Copies an executable atomically.
pub fn copy_executable(source: &RegularFile, destination: &Path) -> io::Result<()> {
    let mut partial = destination.as_os_str().to_owned();
    partial.push(".partial");
    let partial = Path::new(&partial);
    if partial.symlink_metadata().is_ok() {
        remove_file(partial)?;
    }
    let file = create(partial)?;
    copy_range(&file, source, 0, source.size_bytes())?;
    fault_point()?;
    file.set_permissions(os::fs::permissions(DIR_MODE)?)?;
    sync(&file)?;
    rename(partial, destination)?;
    destination.parent().map_or(Ok(()), sync_dir)
}

/// Creates a new directory that only its owner can access.
pub fn create_dir(path: &Path) -> io::Result<()> {
    fault_point()?;
    os::fs::create_private_dir(&mut std::fs::DirBuilder::new(), path)?;
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => sync_dir(parent),
        _ => Ok(()),
    }
}

/// Durably creates a directory and its missing ancestors, accessible only to the owner. On error,
/// some of them may exist.
pub fn create_dir_all(path: &Path) -> io::Result<()> {
    // Windows reports "access denied" instead of "already exists" for the root of a drive.
    if path.is_dir() {
        return Ok(());
    }
    if let Some(parent) = missing_parent(path) {
        create_dir_all(parent)?;
    }
    match create_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        created => created,
    }
}

/// Creates the missing ancestors of `path` with mode 0755, regardless of the umask: `path` has its
/// own permissions and may belong to another user. On error, some of them may exist.
pub fn create_parents(path: &Path) -> io::Result<()> {
    let Some(parent) = missing_parent(path) else {
        return Ok(());
    };
    create_parents(parent)?;
    create_dir_all(parent)?;
    fault_point()?;
    std::fs::set_permissions(parent, os::fs::permissions(0o755)?)?;
    sync(&File::open(parent)?)
}

fn missing_parent(path: &Path) -> Option<&Path> {
    path.parent()
        .filter(|parent| !parent.as_os_str().is_empty() && !parent.exists())
}

/// Creates a file with these bytes and syncs it.
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = create(path)?;
    append(&mut file, bytes)?;
    sync(&file)
}

/// Appends bytes without syncing.
pub fn append(file: &mut File, bytes: &[u8]) -> io::Result<()> {
    fault_point()?;
    file.write_all(bytes)
}

/// Opens or creates a regular file that several processes append to. Individual writes are not
/// interleaved.
pub fn open_to_append(path: &Path) -> io::Result<File> {
    fault_point()?;
    let mut options = os::fs::nonblocking_no_follow();
    let file = os::fs::open_private(options.read(true).append(true).create(true), path)?;
    if file.metadata()?.is_file() {
        Ok(file)
    } else {
        Err(io::Error::other("not a regular file"))
    }
}

/// Turns an empty file into a reflink of `source`. Returns false if the filesystem does not support
/// reflinks or the files are on different filesystems.
pub fn try_reflink(file: &File, source: &RegularFile) -> io::Result<bool> {
    fault_point()?;
    storage::try_reflink(file, source.as_file())
}

/// Copies `start..end` of `source` to the same offsets in `file`, in the kernel if possible. Fails
/// with [`io::ErrorKind::UnexpectedEof`] if `source` is too short.
pub fn copy_range(file: &File, source: &RegularFile, start: u64, end: u64) -> io::Result<()> {
    fault_point()?;
    let copied = storage::copy_in_kernel(file, source.as_file(), start, end)?;
    if copied < end {
        copy_in_memory(file, source, copied, end)?;
    }
    Ok(())
}

fn copy_in_memory(file: &File, source: &RegularFile, start: u64, end: u64) -> io::Result<()> {
    const CHUNK_BYTES: u64 = 1 << 20;
    let mut buf = vec![0; CHUNK_BYTES as usize];
    let mut at = start;
    while at < end {
        let len = CHUNK_BYTES.min(end - at);
        let chunk = buf.get_mut(..len as usize).unwrap_or_default();
        source.read_exact_at(chunk, at)?;
        file.write_all_at(chunk, at)?;
        at += len;
    }
    Ok(())
}

/// Writes bytes at an offset without syncing.
pub fn write_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    fault_point()?;
    file.write_all_at(bytes, offset)
}

/// Overwrites a reflinked range without syncing.
///
/// Punches a hole first, because XFS reserves 128 KiB for each write to shared blocks and releases
/// it only after five minutes.
pub fn overwrite_reflinked(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    fault_point()?;
    // If this fails, the write merely uses more space.
    let _ = storage::punch_hole(file, offset, bytes.len() as u64);
    file.write_all_at(bytes, offset)
}

/// Preallocates the file to a length of `bytes` to limit fragmentation. Does nothing if the
/// filesystem does not support it.
pub fn preallocate(file: &File, bytes: u64) -> io::Result<()> {
    fault_point()?;
    storage::preallocate(file, bytes)
}

/// Sets the file's length without syncing.
pub fn set_len(file: &File, bytes: u64) -> io::Result<()> {
    fault_point()?;
    file.set_len(bytes)
}

/// Changes the owner and group of `path` recursively.
pub fn set_owner_recursive(path: &Path, user: u32, group: u32) -> io::Result<()> {
    for_each_bottom_up(path, &|path| set_owner(path, user, group))
}

/// Applies the SELinux label of `reference`, if it has one, to `path` recursively.
pub fn copy_selinux_label(reference: &Path, path: &Path) -> io::Result<()> {
    let Some(label) = storage::selinux_label(reference)? else {
        return Ok(());
    };
    for_each_bottom_up(path, &|path| {
        fault_point()?;
        storage::set_selinux_label(path, &label)?;
        sync(&File::open(path)?)
    })
}

fn for_each_bottom_up(path: &Path, visit: &dyn Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() {
        for entry in std::fs::read_dir(path)? {
            for_each_bottom_up(&entry?.path(), visit)?;
        }
    }
    visit(path)
}

/// Changes the owner and group of a file or directory, and syncs it.
pub fn set_owner(path: &Path, user: u32, group: u32) -> io::Result<()> {
    fault_point()?;
    os::fs::set_owner(path, user, group)?;
    sync(&File::open(path)?)
}

pub fn sync(file: &File) -> io::Result<()> {
    fault_point()?;
    os::fs::sync(file)
}

/// Syncs a file's data but not all of its metadata. Used between the chunks of a long write.
pub fn sync_data(file: &File) -> io::Result<()> {
    fault_point()?;
    os::fs::sync_data(file)
}

pub fn remove_file(path: &Path) -> io::Result<()> {
    fault_point()?;
    std::fs::remove_file(path)
}

pub fn remove_file_if_exists(path: &Path) -> io::Result<()> {
    match remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Replaces a file's content atomically. On error the old content remains, unless only the final
/// directory sync failed.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_with(path, bytes, &|_| Ok(()))
}

/// Replaces a file's content atomically, preserving its owner, mode and SELinux label. Follows
/// symlinks instead of replacing them.
pub fn replace_preserving_attributes(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let path = std::fs::canonicalize(path)?;
    let before = path.metadata()?;
    replace_with(&path, bytes, &|new| {
        let (user, group) = os::fs::owner(&before)?;
        set_owner(new, user, group)?;
        fault_point()?;
        std::fs::set_permissions(new, before.permissions())?;
        copy_selinux_label(&path, new)
    })
}

/// Removes a file, and what an interrupted [`replace`] has left of it.
pub fn remove_replaced(path: &Path) -> io::Result<()> {
    remove_file_if_exists(&replacement_path(path))?;
    remove_file_if_exists(path)?;
    path.parent().map_or(Ok(()), sync_dir)
}

pub fn replace_symlink(target: &Path, path: &Path) -> io::Result<()> {
    let new = &replacement_path(path);
    remove_file_if_exists(new)?;
    fault_point()?;
    os::fs::symlink(target, new)?;
    rename(new, path)?;
    path.parent().map_or(Ok(()), sync_dir)
}

pub fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    fault_point()?;
    std::fs::set_permissions(path, os::fs::permissions(mode)?)?;
    sync(&File::open(path)?)
}

fn replacement_path(path: &Path) -> std::path::PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    name.into()
}

fn replace_with(
    path: &Path,
    bytes: &[u8],
    prepare: &dyn Fn(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let new = &replacement_path(path);
    remove_file_if_exists(new)?;
    write(new, bytes)?;
    prepare(new)?;
    rename(new, path)?;
    path.parent().map_or(Ok(()), sync_dir)
}

/// Syncs a directory, so that the names in it are durable.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    let dir = os::fs::open_dir(path)?;
    fault_point()?;
    os::fs::sync_dir(&dir)
}

/// Renames a file or a directory. The new name is not durable before the directory is synced.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fault_point()?;
    os::fs::rename(from, to)
}

/// Moves a file or directory within a filesystem. The destination directory is synced first, so
/// that a crash cannot lose the entry. If only a sync fails, the move has still happened.
pub fn move_to(from: &Path, to: &Path) -> io::Result<()> {
    rename(from, to)?;
    for dir in [to.parent(), from.parent()].into_iter().flatten() {
        sync_dir(dir)?;
    }
    Ok(())
}

/// Removes a file, or a directory recursively, without following symlinks. On error, some files may
/// already be removed.
pub fn remove_recursive(path: &Path) -> io::Result<()> {
    if !path.symlink_metadata()?.is_dir() {
        return remove_file(path);
    }
    // A filesystem mounted here is not part of the backup.
    if storage::is_mount(path)? {
        return Err(io::ErrorKind::ResourceBusy.into());
    }
    for entry in std::fs::read_dir(path)? {
        remove_recursive(&entry?.path())?;
    }
    fault_point()?;
    std::fs::remove_dir(path)
}

/// Renames a directory of synced files to its final name, which must not exist. If only the final
/// sync fails, the rename has still happened. On Windows, the files must be closed.
pub fn publish(partial: &Path, destination: &Path) -> io::Result<()> {
    sync_dir(partial)?;
    fault_point()?;
    if !storage::try_rename_no_replace(partial, destination)? {
        // Some filesystems, such as NFS, lack `NOREPLACE`. In a repository, the caller's lock
        // prevents a race.
        if destination.symlink_metadata().is_ok() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        os::fs::rename(partial, destination)?;
    }
    destination.parent().map_or(Ok(()), sync_dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_does_not_follow_symlinks() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        std::fs::create_dir_all(path("precious")).unwrap();
        std::fs::write(path("precious/file"), "mine").unwrap();
        std::fs::create_dir_all(path("gone/below")).unwrap();
        for link in ["link", "gone/below/link"] {
            std::os::unix::fs::symlink(path("precious"), path(link)).unwrap();
        }
        std::fs::write(path("plain"), "").unwrap();
        for name in ["link", "gone", "plain"] {
            remove_recursive(&path(name)).unwrap();
            assert!(path(name).symlink_metadata().is_err(), "{name}");
        }
        assert!(path("precious/file").exists());
    }
}
