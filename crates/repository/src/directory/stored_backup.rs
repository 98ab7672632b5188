//! Opens a backup. Only this module decides which files belong to one.

use super::error::BackupFileError;
use super::file_names::{METADATA_FILE, snapshot_file};
use crate::directory::block_hashes::{self, BlockHashes};
use disk::regular_file::read_small;
use os::path::escapes_dir;
use policy::metadata::{BackupMetadata, is_valid_origin};
use ring::digest::{SHA256, digest};
use std::path::{Path, PathBuf};
use text::display::hex;

/// Real metadata is a few KiB.
pub const MAX_METADATA_BYTES: u64 = 1 << 20;

/// A backup whose metadata has been read. The contents of its other files have not.
#[derive(Debug, Clone)]
pub struct StoredBackup {
    name: String,
    dir: PathBuf,
    pub record: BackupMetadata,
}

impl StoredBackup {
    /// Reads the metadata of the backup `name` from `dir`, whose name differs until the backup is
    /// published. Does not check the other files.
    pub fn read(dir: &Path, name: &str) -> Result<Self, BackupFileError> {
        let json = read_small(&dir.join(METADATA_FILE), MAX_METADATA_BYTES)
            .map_err(BackupFileError::in_file(METADATA_FILE))?;
        let record =
            BackupMetadata::from_json(&json).map_err(BackupFileError::in_file(METADATA_FILE))?;
        if !is_valid_origin(&record.origin) {
            return Err(BackupFileError(format!(
                "{METADATA_FILE}: origin {:?} is not a valid name for a Backup resource",
                record.origin
            )));
        }
        if let Some(file) = record.sha256.keys().find(|file| escapes_dir(file)) {
            return Err(BackupFileError(format!(
                "{METADATA_FILE} lists {file:?}, which is not a file in the same directory"
            )));
        }
        Ok(StoredBackup {
            name: name.into(),
            dir: dir.into(),
            record,
        })
    }

    /// Reads the metadata, and checks that the other files exist and the snapshot has the right
    /// length.
    pub(crate) fn open(dir: &Path, name: &str) -> Result<Self, BackupFileError> {
        let backup = StoredBackup::read(dir, name)?;
        let found_bytes = std::fs::metadata(backup.snapshot())
            .map_err(|error| BackupFileError(format!("cannot read the snapshot: {error}")))?
            .len();
        let expected_bytes = backup.record.snapshot.file_bytes().ok_or_else(|| {
            let bytes = backup.record.snapshot.size_bytes;
            BackupFileError(format!(
                "{METADATA_FILE} records an invalid snapshot size of {bytes} bytes"
            ))
        })?;
        if expected_bytes != found_bytes {
            return Err(BackupFileError(format!(
                "snapshot size mismatch: found {found_bytes} bytes, expected {expected_bytes}"
            )));
        }
        for file in backup.record.sha256.keys() {
            let metadata = dir.join(file).symlink_metadata();
            if !metadata.is_ok_and(|metadata| metadata.is_file()) {
                return Err(BackupFileError(format!("file {file:?} is missing")));
            }
        }
        Ok(backup)
    }

    /// Returns the name, which is a UTC time such as `2026-11-22_031500`.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn snapshot(&self) -> PathBuf {
        self.dir.join(snapshot_file(&self.name))
    }

    /// Reads and verifies `blocks.b3`.
    pub fn block_hashes(&self) -> Result<Vec<u8>, BackupFileError> {
        let snapshot_bytes = self.record.snapshot.file_bytes().unwrap_or_default();
        let (file, max_bytes) = (block_hashes::FILE, block_hashes::max_bytes(snapshot_bytes));
        let hashes =
            read_small(&self.path(file), max_bytes).map_err(BackupFileError::in_file(file))?;
        if self.record.sha256.get(file) != Some(&hex(digest(&SHA256, &hashes).as_ref())) {
            return Err(BackupFileError(format!("{file} is corrupt")));
        }
        BlockHashes::parse(&hashes)?;
        Ok(hashes)
    }

    /// Returns the names of all files that belong to the backup, starting with the metadata.
    pub fn files(&self) -> impl Iterator<Item = &str> {
        let others = self.record.sha256.keys().map(String::as_str);
        std::iter::once(METADATA_FILE).chain(others)
    }

    #[must_use]
    pub fn path(&self, file: &str) -> PathBuf {
        self.dir.join(file)
    }
}
