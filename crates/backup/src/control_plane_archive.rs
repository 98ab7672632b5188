//! Writes the control-plane archive and reads it back. A failure here does not fail the backup.

use super::error::{BackupRunError, Result, write_error};
use super::read_back;
use super::reclaim_space::SpaceGuard;
use disk::durable_file;
use disk::durable_file::SYNC_INTERVAL_BYTES;
use disk::progress::{NoopMonitor, SharedMonitor};
use host::control_plane_archive;
use repository::directory::block_hashes;
use repository::verify::checksums::HashingWriter;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

#[derive(Default)]
pub(crate) struct ArchiveOutcome {
    pub(crate) warnings: Vec<String>,
    pub(crate) missing: Vec<String>,
    /// The SHA-256 and size of the archive, or `None` if it could not be written.
    pub(crate) file: Option<(String, u64)>,
}

/// Archives the control-plane files. On failure, `lacks` says what is missing.
pub(crate) fn archive_control_plane(
    root: &Path,
    dirs: &[PathBuf],
    path: &Path,
    space: &SpaceGuard,
    monitor: &SharedMonitor,
) -> Result<ArchiveOutcome> {
    let mut stopped = false;
    let mut check_continue = || {
        stopped |= monitor.advance(0).is_break();
        if stopped {
            return Err(io::Error::other("the backup was stopped"));
        }
        space.check().map_err(io::Error::other)
    };
    let written = write_archive(root, dirs, path, &mut check_continue);
    if stopped {
        return Err(BackupRunError::Stopped);
    }
    match written {
        Ok(written) => Ok(written),
        Err(error) => {
            // An incomplete archive could be mistaken for a complete one.
            match durable_file::remove_file(path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(write_error(path)(error));
                }
                _ => {}
            }
            Ok(ArchiveOutcome {
                missing: vec![format!("no files were archived: {error}")],
                ..ArchiveOutcome::default()
            })
        }
    }
}

fn write_archive(
    root: &Path,
    dirs: &[PathBuf],
    path: &Path,
    check_continue: &mut dyn FnMut() -> io::Result<()>,
) -> io::Result<ArchiveOutcome> {
    let file = PeriodicSyncWriter {
        file: durable_file::create(path)?,
        unsynced_bytes: 0,
    };
    let mut out = HashingWriter::new(file);
    let mut hashes = block_hashes::BlockHasher::default();
    let archived = {
        let mut writer = BlockHashingWriter(&mut out, &mut hashes);
        control_plane_archive::create_archive(root, dirs, &mut writer, check_continue)?
    };
    durable_file::sync(&out.out.file)?;
    let read = read_back::compare(path, &hashes.finish(), &NoopMonitor);
    read.map_err(io::Error::other)?;
    Ok(ArchiveOutcome {
        warnings: archived.warnings,
        missing: archived.missing,
        file: Some((out.hex(), out.bytes)),
    })
}

struct BlockHashingWriter<'b>(
    &'b mut HashingWriter<PeriodicSyncWriter>,
    &'b mut block_hashes::BlockHasher,
);

impl Write for BlockHashingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.0.write(bytes)?;
        self.1.update(bytes.get(..written).unwrap_or_default());
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// A file that is synced every few MiB while it is written.
struct PeriodicSyncWriter {
    file: File,
    unsynced_bytes: u64,
}

impl Write for PeriodicSyncWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        durable_file::append(&mut self.file, bytes)?;
        self.unsynced_bytes += bytes.len() as u64;
        if self.unsynced_bytes >= SYNC_INTERVAL_BYTES {
            self.unsynced_bytes = 0;
            durable_file::sync_data(&self.file)?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
