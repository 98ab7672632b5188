//! A backup that has arrived, until it is proven and published.

use super::error::TransferError;
use crate::directory::names::{RECORD_FILE, snapshot_file};
use crate::directory::time_of_name;
use crate::directory::{Repository, Space, Staging};
use crate::verify::report::Report;
use crate::verify::snapshot::{Level, Options, verify_new};
use disk::durable_file;
use disk::progress::Monitor;
use policy::metadata::Record;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

const CHUNK_BYTES: usize = 1 << 18;

/// A received backup that is not published yet. Its files are removed if this is dropped before it is published.
pub struct Arrived {
    /// Its record, as it was sent.
    pub record: Record,
    pub(super) staging: Staging,
}

impl Arrived {
    /// Begins a backup below `dir` whose files the caller writes, the record last.
    pub fn begin(dir: &Path, name: &str, record: Record) -> Result<Self, TransferError> {
        if time_of_name(name).is_none() {
            return Err(TransferError::Broken(format!(
                "{name:?} is not a valid backup name"
            )));
        }
        let place = dir.join(name);
        if place.symlink_metadata().is_ok() {
            return Err(TransferError::There { place });
        }
        let staging = Staging::beside(&place, name)?;
        Ok(Arrived { record, staging })
    }

    /// The path of one of its files, until it is published.
    pub fn path(&self, file: &str) -> Result<PathBuf, TransferError> {
        if file.is_empty() || file.starts_with('.') || file.contains('/') || file == RECORD_FILE {
            return Err(TransferError::Broken(format!(
                "{file:?} is not a valid backup file name"
            )));
        }
        Ok(self.staging.path(file))
    }

    /// Whether this file is its snapshot.
    #[must_use]
    pub fn is_snapshot(&self, file: &str) -> bool {
        file == snapshot_file(self.name())
    }

    /// Writes its record, after all other files.
    ///
    /// # Errors
    /// The record cannot be written.
    pub fn write_record(&self) -> Result<(), TransferError> {
        let json = self.record.to_json().map_err(io::Error::other);
        self.write(RECORD_FILE, |path| durable_file::write(path, &json?))
    }

    /// The name of the backup, as the sender named it.
    #[must_use]
    pub fn name(&self) -> &str {
        self.staging.name()
    }

    /// Gives it another position in the order of backups.
    ///
    /// # Errors
    /// The record cannot be written.
    pub(crate) fn set_sequence(&mut self, sequence: u64) -> Result<(), TransferError> {
        self.record.sequence = sequence;
        let json = self.record.to_json().map_err(io::Error::other);
        self.write(RECORD_FILE, |path| durable_file::replace(path, &json?))
    }

    /// Verifies it, and publishes it if it is intact.
    ///
    /// # Errors
    /// Why nothing could be checked, or it cannot be published. Damage is in the report.
    pub fn prove(mut self, monitor: &dyn Monitor) -> Result<(PathBuf, Report), TransferError> {
        let options = Options {
            level: Level::Content,
            trailer_optional: false,
        };
        let report = verify_new(self.staging.dir(), &options, monitor)?;
        let place = self.staging.place().to_path_buf();
        if report.ok {
            if let Some(dir) = place.parent().filter(|_| !self.staging.is_in_repository()) {
                let sequence = sequence_among(dir, self.name(), self.record.sequence);
                if sequence != self.record.sequence {
                    self.set_sequence(sequence)?;
                }
            }
            self.staging.publish()?;
        }
        Ok((place, report))
    }
}

/// The position of a backup among those that are in a directory: after the older ones. Its own number can be of a directory that was lost, and would make an old
/// backup the latest one.
fn sequence_among(dir: &Path, name: &str, own: u64) -> u64 {
    let entries = Repository::open(dir).and_then(|there| there.entries());
    let entries = entries.unwrap_or_default();
    let there = entries
        .iter()
        .filter_map(|entry| Some((entry.record()?.sequence, entry.name.as_str())));
    // Of the same position, the names decide.
    let older = there.clone().filter(|(_, other)| *other < name).max();
    let next = older.or_else(|| there.min());
    next.map_or(own, |(sequence, _)| sequence)
}

impl Arrived {
    pub(super) fn write(
        &self,
        file: &str,
        write: impl FnOnce(&Path) -> io::Result<()>,
    ) -> Result<(), TransferError> {
        let path = self.staging.path(file);
        write(&path).map_err(TransferError::write("write", &path))
    }

    pub(super) fn has_room_for(&self, file: &str, size_bytes: u64) -> Result<(), TransferError> {
        let free_bytes = Space::at(self.staging.dir())?.free_bytes;
        if size_bytes <= free_bytes {
            return Ok(());
        }
        Err(TransferError::Short {
            place: self
                .staging
                .place()
                .parent()
                .unwrap_or(self.staging.place())
                .into(),
            file: file.into(),
            size_bytes,
            free_bytes,
        })
    }

    /// Copies a file, and returns its size in bytes. `also` gets the same data.
    pub(super) fn copy(
        &self,
        file: &str,
        input: &mut impl Read,
        also: &mut impl Write,
        monitor: &dyn Monitor,
    ) -> Result<u64, TransferError> {
        let path = self.staging.path(file);
        let mut out = durable_file::create(&path).map_err(TransferError::write("create", &path))?;
        let mut chunk = vec![0; CHUNK_BYTES];
        let mut bytes = 0;
        loop {
            let count = match input.read(&mut chunk) {
                Ok(0) => break,
                Ok(count) => count,
                Err(error) => return Err(TransferError::Broken(format!("{file}: {error}"))),
            };
            let piece = chunk.get(..count).unwrap_or_default();
            durable_file::append(&mut out, piece)
                .and_then(|()| also.write_all(piece))
                .map_err(TransferError::write("write", &path))?;
            bytes += count as u64;
            if monitor.advance(count as u64).is_break() {
                return Err(TransferError::Broken("the transfer was interrupted".into()));
            }
        }
        durable_file::sync(&out).map_err(TransferError::write("sync", &path))?;
        Ok(bytes)
    }
}
