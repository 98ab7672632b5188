//! Writes the control-plane archive and reads it back. A failure here does not fail the backup.

use crate::error::{BackupRunError, Result, write_error};
use crate::read_back;
use crate::reclaim_space::SpaceGuard;
use disk::durable_file::{self, SYNC_INTERVAL_BYTES};
use disk::progress::{NoopMonitor, SharedMonitor};
use host::control_plane_archive;
use repository::directory::block_hashes::BlockHasher;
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

/// Archives the control-plane files. On failure, `missing` says what is missing.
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
    written.or_else(|error| {
        // An incomplete archive could be mistaken for a complete one.
        durable_file::remove_file_if_exists(path).map_err(write_error(path))?;
        Ok(ArchiveOutcome {
            missing: vec![format!("no files were archived: {error}")],
            ..ArchiveOutcome::default()
        })
    })
}

fn write_archive(
    root: &Path,
    dirs: &[PathBuf],
    path: &Path,
    check_continue: &mut dyn FnMut() -> io::Result<()>,
) -> io::Result<ArchiveOutcome> {
    let mut file = ArchiveFile {
        file: durable_file::create(path)?,
        hashes: BlockHasher::default(),
        unsynced_bytes: 0,
    };
    let mut out = HashingWriter::new(&mut file);
    let archived = control_plane_archive::create_archive(root, dirs, &mut out, check_continue)?;
    let digest_and_size = (out.hex(), out.bytes);
    durable_file::sync(&file.file)?;
    let read = read_back::compare(path, &file.hashes.finish(), &NoopMonitor);
    read.map_err(io::Error::other)?;
    Ok(ArchiveOutcome {
        warnings: archived.warnings,
        missing: archived.missing,
        file: Some(digest_and_size),
    })
}

/// A file that is hashed block by block and synced every few MiB while it is written.
struct ArchiveFile {
    file: File,
    hashes: BlockHasher,
    unsynced_bytes: u64,
}

impl Write for ArchiveFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        durable_file::append(&mut self.file, bytes)?;
        self.unsynced_bytes += bytes.len() as u64;
        if self.unsynced_bytes >= SYNC_INTERVAL_BYTES {
            self.unsynced_bytes = 0;
            durable_file::sync_data(&self.file)?;
        }
        self.hashes.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
