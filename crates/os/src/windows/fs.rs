//! Opens, locks and syncs files on Windows, where access control lists replace modes.

use crate::{Space, unsupported};
use std::fs::{DirBuilder, File, FileType, Metadata, OpenOptions, Permissions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::windows::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use winapi_util::file::Information;
use windows_permissions::constants::{SeObjectType, SecurityInformation};
use windows_permissions::utilities::current_process_sid;
use windows_permissions::wrappers::{GetSecurityInfo, SetSecurityInfo};
use windows_permissions::{LocalBox, SecurityDescriptor};

// `winerror.h`
const INVALID_FUNCTION: i32 = 1;
const ACCESS_DENIED: i32 = 5;
const SHARING_VIOLATION: i32 = 32;
const NOT_SUPPORTED: i32 = 50;
const INVALID_PARAMETER: i32 = 87;
pub const NO_SPACE: i32 = 112;
pub const IO_ERROR: i32 = 1117;

// `winbase.h` and `winnt.h`
const FILE_FLAG_OPEN_REPARSE_POINT: u32 = 0x0020_0000;
/// Required to open a directory.
const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;
const READ_CONTROL: u32 = 0x0002_0000;
const WRITE_DAC: u32 = 0x0004_0000;

/// The group that owns the files that an elevated process creates.
const ADMINISTRATORS: &str = "S-1-5-32-544";

/// Positioned I/O that leaves the cursor in place, as on Unix.
pub trait FileExt {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()>;
    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()>;
}

impl FileExt for File {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        at_offset(self, offset, |mut file| file.read(buf))
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        at_offset(self, offset, |mut file| file.read_exact(buf))
    }

    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        at_offset(self, offset, |mut file| file.write_all(buf))
    }
}

/// Even `seek_read` moves the cursor, so the next append would overwrite data. Go also restores the
/// cursor under a lock (`Pread` in `internal/poll/fd_windows.go`).
fn at_offset<T>(
    mut file: &File,
    offset: u64,
    transfer: impl FnOnce(&File) -> io::Result<T>,
) -> io::Result<T> {
    // Cloned handles share a cursor, so a lock per handle would not be enough.
    static CURSORS: Mutex<()> = Mutex::new(());
    let _guard = CURSORS.lock().unwrap_or_else(PoisonError::into_inner);
    let cursor = file.stream_position()?;
    file.seek(SeekFrom::Start(offset))?;
    let result = transfer(file);
    file.seek(SeekFrom::Start(cursor))?;
    result
}

pub fn nonblocking() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.custom_flags(FILE_FLAG_BACKUP_SEMANTICS);
    options
}

pub fn nonblocking_no_follow() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.custom_flags(FILE_FLAG_BACKUP_SEMANTICS | FILE_FLAG_OPEN_REPARSE_POINT);
    options
}

/// A handle keeps its access when permissions change, so the file is not shared until it is private.
pub fn create_private(path: &Path) -> io::Result<File> {
    let exclusive = File::options()
        .write(true)
        .create_new(true)
        .share_mode(0)
        .open(path)?;
    // Sharing modes do not apply to a handle that only changes permissions.
    let restricted = make_private(path, "");
    drop(exclusive);
    restricted.inspect_err(|_| drop(std::fs::remove_file(path)))?;
    File::options().read(true).write(true).open(path)
}

pub fn open_private(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    let file = options.open(path)?;
    make_private(path, "")?;
    Ok(file)
}

pub fn create_private_dir(builder: &mut DirBuilder, path: &Path) -> io::Result<()> {
    builder.create(path)?;
    // A second attempt must not mistake the empty directory for a private one.
    make_private(path, INHERITED_BY_CONTENTS).inspect_err(|_| drop(std::fs::remove_dir(path)))
}

pub fn create_private_dir_in(name: &mut tempfile::Builder, parent: &Path) -> io::Result<PathBuf> {
    let dir = name.tempdir_in(parent)?;
    make_private(dir.path(), INHERITED_BY_CONTENTS)?;
    Ok(dir.keep())
}

/// "Object inherit" and "container inherit" (`sddl.h`).
const INHERITED_BY_CONTENTS: &str = "OICI";

/// Replaces the inherited permissions with full access for the current user.
///
/// The standard library cannot create a file with an access control list, so the file briefly has
/// its directory's.
fn make_private(path: &Path, inheritance: &str) -> io::Result<()> {
    let restrict = || {
        let user = current_process_sid()?;
        let descriptor: LocalBox<SecurityDescriptor> =
            format!("D:P(A;{inheritance};FA;;;{user})").parse()?;
        // A missing list would grant access to everyone.
        let list = descriptor.dacl().ok_or(io::ErrorKind::InvalidData)?;
        let mut file = nonblocking_no_follow()
            .access_mode(READ_CONTROL | WRITE_DAC)
            .open(path)?;
        let parts = SecurityInformation::Dacl | SecurityInformation::ProtectedDacl;
        let kind = SeObjectType::SE_FILE_OBJECT;
        SetSecurityInfo(&mut file, kind, parts, None, None, Some(list), None)
    };
    restrict().map_err(|error| {
        let message =
            format!("cannot restrict access to the current user: {error}; use a local NTFS drive");
        io::Error::new(error.kind(), message)
    })
}

/// A directory cannot be locked, and an open lock file would prevent renaming it. An open handle on
/// the directory itself serves as the mark instead.
pub fn hold_dir(path: &Path) -> io::Result<File> {
    let dir = nonblocking_no_follow().read(true).open(path);
    dir.map_err(|error| match error.raw_os_error() {
        Some(SHARING_VIOLATION) => io::ErrorKind::WouldBlock.into(),
        _ => error,
    })
}

pub fn claim_abandoned_dir(path: &Path) -> Option<File> {
    // This fails while the directory is held. Keeping the handle would prevent the removal.
    drop(
        nonblocking_no_follow()
            .read(true)
            .share_mode(0)
            .open(path)
            .ok()?,
    );
    let dir = hold_dir(path).ok()?;
    let kind = SeObjectType::SE_FILE_OBJECT;
    let descriptor = GetSecurityInfo(&dir, kind, SecurityInformation::Owner).ok()?;
    let owner = descriptor.owner()?;
    let is_own = *owner == *current_process_sid().ok()? || owner.to_string() == ADMINISTRATORS;
    (is_own && dir.metadata().ok()?.is_dir()).then_some(dir)
}

/// Flushing requires write access, which a user can lack even after creating a subdirectory.
pub fn open_dir(path: &Path) -> io::Result<File> {
    let writable = nonblocking().read(true).write(true).open(path);
    writable.or_else(|_| nonblocking().read(true).open(path))
}

/// Flushes a directory if its permissions and filesystem allow that. Otherwise, a power failure can
/// undo a recent rename.
pub fn sync_dir(dir: &File) -> io::Result<()> {
    dir.sync_all().or_else(|error| match error.raw_os_error() {
        Some(ACCESS_DENIED | INVALID_FUNCTION | INVALID_PARAMETER | NOT_SUPPORTED) => Ok(()),
        _ => Err(error),
    })
}

pub fn sync(file: &File) -> io::Result<()> {
    file.sync_all()
}

pub fn sync_data(file: &File) -> io::Result<()> {
    file.sync_data()
}

/// Retries, because virus scanners briefly open new files. The timeout is the one in Go's
/// `cmd/internal/robustio`.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    const TIMEOUT: Duration = Duration::from_secs(2);
    let start = Instant::now();
    loop {
        let renamed = std::fs::rename(from, to);
        let code = renamed.as_ref().err().and_then(io::Error::raw_os_error);
        if !matches!(code, Some(ACCESS_DENIED | SHARING_VIOLATION)) || start.elapsed() > TIMEOUT {
            return renamed;
        }
        std::thread::sleep(TIMEOUT / 40);
    }
}

pub fn symlink(_target: &Path, _link: &Path) -> io::Result<()> {
    unsupported("creating a symlink")
}

pub fn mode(_metadata: &Metadata) -> Option<u32> {
    None
}

pub fn permissions(_mode: u32) -> io::Result<Permissions> {
    unsupported("setting a file's mode")
}

pub fn owner(_metadata: &Metadata) -> io::Result<(u32, u32)> {
    unsupported("reading a file's user ID")
}

pub fn is_own(_metadata: &Metadata) -> bool {
    false
}

pub fn set_owner(_path: &Path, _user: u32, _group: u32) -> io::Result<()> {
    unsupported("setting a file's user ID")
}

fn information(path: &Path) -> io::Result<Information> {
    winapi_util::file::information(nonblocking().read(true).open(path)?)
}

pub fn device(path: &Path) -> io::Result<u64> {
    Ok(information(path)?.volume_serial_number())
}

pub fn file_id(path: &Path) -> io::Result<(u64, u64)> {
    information(path).map(|file| (file.volume_serial_number(), file.file_index()))
}

pub fn link_count(path: &Path) -> io::Result<u64> {
    Ok(information(path)?.number_of_links())
}

/// Files are not sparse unless their creator requests it.
pub fn allocated_bytes(metadata: &Metadata) -> u64 {
    metadata.len()
}

pub fn describe_special(_kind: FileType) -> &'static str {
    "a special file"
}

pub fn space(path: &Path) -> io::Result<Space> {
    let stat = fs4::statvfs(path)?;
    Ok(Space {
        free_bytes: stat.available_space(),
        total_bytes: stat.total_space(),
    })
}
