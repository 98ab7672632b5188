//! Stages a received backup until it is verified and published.

use super::error::TransferError;
use crate::directory::file_names::{METADATA_FILE, snapshot_file};
use crate::directory::parse_backup_time;
use crate::directory::{FilesystemSpace, Repository, RepositoryError, StagingDir};
use crate::verify::report::VerifyReport;
use crate::verify::snapshot::{EarlyChecks, verify_new};
use disk::durable_file;
use disk::progress::ProgressMonitor;
use os::path::escapes_dir;
use policy::metadata::BackupMetadata;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

const CHUNK_BYTES: usize = 1 << 18;

/// A received backup that is not published yet. Dropping it removes its files.
pub struct IncomingBackup {
    /// The metadata as it was sent.
    pub record: BackupMetadata,
    pub(super) staging: StagingDir,
}

impl IncomingBackup {
    /// Stages a backup under `dir`. The caller writes its files, and the metadata last.
    pub fn begin(dir: &Path, name: &str, record: BackupMetadata) -> Result<Self, TransferError> {
        if parse_backup_time(name).is_none() {
            return Err(TransferError::Broken(format!(
                "{name:?} is not a valid backup name"
            )));
        }
        let target = dir.join(name);
        if target.symlink_metadata().is_ok() {
            return Err(TransferError::AlreadyExists { path: target });
        }
        let staging = StagingDir::next_to(&target, name)?;
        Ok(IncomingBackup { record, staging })
    }

    /// Returns the staging path of one of the backup's files.
    pub fn path(&self, file: &str) -> Result<PathBuf, TransferError> {
        if file.is_empty() || file.starts_with('.') || escapes_dir(file) || file == METADATA_FILE {
            return Err(TransferError::Broken(format!(
                "{file:?} is not a valid backup file name"
            )));
        }
        Ok(self.staging.path(file))
    }

    pub fn is_snapshot(&self, file: &str) -> bool {
        file == snapshot_file(self.name())
    }

    /// Writes the metadata. Call this after all other files are written.
    pub fn write_metadata(&self) -> Result<(), TransferError> {
        let json = self.record.to_json().map_err(io::Error::other);
        self.write(METADATA_FILE, |path| durable_file::write(path, &json?))
    }

    pub fn name(&self) -> &str {
        self.staging.name()
    }

    /// Changes the backup's sequence number and rewrites its metadata.
    pub(crate) fn set_sequence(&mut self, sequence: u64) -> Result<(), TransferError> {
        self.record.sequence = sequence;
        let json = self.record.to_json().map_err(io::Error::other);
        self.write(METADATA_FILE, |path| durable_file::replace(path, &json?))
    }

    /// Verifies the backup and publishes it if it is intact. Corruption is not an error; it is in
    /// the report.
    pub fn verify_and_publish(
        self,
        monitor: &dyn ProgressMonitor,
    ) -> Result<(PathBuf, VerifyReport), TransferError> {
        self.verify_rest_and_publish(EarlyChecks::default(), monitor)
    }

    /// Like [`Self::verify_and_publish`], but does not repeat the checks in `early`.
    pub fn verify_rest_and_publish(
        mut self,
        early: EarlyChecks,
        monitor: &dyn ProgressMonitor,
    ) -> Result<(PathBuf, VerifyReport), TransferError> {
        let report = verify_new(self.staging.dir(), early, monitor)?;
        let target = self.staging.final_path().to_path_buf();
        if report.ok {
            if let Some(dir) = target.parent().filter(|_| !self.staging.is_in_repository()) {
                let sequence = sequence_among(dir, self.name(), self.record.sequence);
                if sequence != self.record.sequence {
                    self.set_sequence(sequence)?;
                }
            }
            self.staging.publish()?;
        }
        Ok((target, report))
    }

    pub(super) fn write(
        &self,
        file: &str,
        write: impl FnOnce(&Path) -> io::Result<()>,
    ) -> Result<(), TransferError> {
        let path = self.staging.path(file);
        Ok(write(&path).map_err(RepositoryError::io("write", &path))?)
    }

    pub(super) fn ensure_space_for(
        &self,
        file: &str,
        size_bytes: u64,
    ) -> Result<(), TransferError> {
        let free_bytes = FilesystemSpace::measure(self.staging.dir())?.free_bytes;
        if size_bytes <= free_bytes {
            return Ok(());
        }
        let target = self.staging.final_path();
        Err(TransferError::NoSpace {
            path: target.parent().unwrap_or(target).into(),
            file: file.into(),
            size_bytes,
            free_bytes,
        })
    }

    /// Copies `input` to a staged file and to `tee`, and returns the number of bytes.
    pub(super) fn copy(
        &self,
        file: &str,
        input: &mut impl Read,
        tee: &mut impl Write,
        monitor: &dyn ProgressMonitor,
    ) -> Result<u64, TransferError> {
        let path = self.staging.path(file);
        let mut out = durable_file::create(&path).map_err(RepositoryError::io("create", &path))?;
        let mut chunk = vec![0; CHUNK_BYTES];
        let mut bytes = 0;
        loop {
            let count = match input.read(&mut chunk) {
                Ok(0) => break,
                Ok(count) => count,
                Err(error) => return Err(TransferError::Broken(format!("{file}: {error}"))),
            };
            let data = chunk.get(..count).unwrap_or_default();
            durable_file::append(&mut out, data)
                .and_then(|()| tee.write_all(data))
                .map_err(RepositoryError::io("write", &path))?;
            bytes += count as u64;
            if monitor.advance(count as u64).is_break() {
                return Err(TransferError::Broken("the transfer was interrupted".into()));
            }
        }
        durable_file::sync(&out).map_err(RepositoryError::io("sync", &path))?;
        Ok(bytes)
    }
}

/// Returns a sequence number that sorts the backup after the older ones in `dir`. Its own number
/// may come from a lost directory and could make an old backup the latest.
fn sequence_among(dir: &Path, name: &str, own: u64) -> u64 {
    let entries = Repository::open(dir).and_then(|existing| existing.entries());
    let entries = entries.unwrap_or_default();
    let existing = entries
        .iter()
        .filter_map(|entry| Some((entry.metadata()?.sequence, entry.name.as_str())));
    // Equal sequence numbers are ordered by name.
    let older = existing.clone().filter(|(_, other)| *other < name).max();
    let next = older.or_else(|| existing.min());
    next.map_or(own, |(sequence, _)| sequence)
}
