//! Checks that the files of a local backup have not changed since they were verified.

use crate::upload_error::UploadError;
use disk::direct_read::UncachedFile;
use disk::progress::ProgressMonitor;
use repository::directory::{StoredBackup, block_hashes};
use ring::digest::{Context, SHA256, digest};
use std::io::Read;
use text::display::hex;

pub(crate) enum SourceHasher {
    /// Uses the snapshot's block hashes, which are over ten times faster than SHA-256 on CPUs
    /// without SHA instructions.
    Blocks(Box<block_hashes::BlockHasher>),
    Sha256(Box<Context>),
}

impl SourceHasher {
    pub(crate) fn for_file(backup: &StoredBackup, name: &str) -> Self {
        let has_blocks = backup.record.sha256.contains_key(block_hashes::FILE);
        if has_blocks && backup.path(name) == backup.snapshot() {
            SourceHasher::Blocks(Box::default())
        } else {
            SourceHasher::Sha256(Box::new(Context::new(&SHA256)))
        }
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        match self {
            SourceHasher::Blocks(hasher) => hasher.update(bytes),
            SourceHasher::Sha256(context) => context.update(bytes),
        }
    }

    /// Returns whether the hashed bytes match the backup's metadata.
    pub(crate) fn matches_metadata(self, backup: &StoredBackup, name: &str) -> bool {
        let (name, actual) = match self {
            SourceHasher::Blocks(hasher) => (block_hashes::FILE, digest(&SHA256, &hasher.finish())),
            SourceHasher::Sha256(context) => (name, context.finish()),
        };
        backup.record.sha256.get(name) == Some(&hex(actual.as_ref()))
    }
}

/// Returns whether all files to upload are readable and match the backup's metadata.
pub(crate) fn is_backup_intact(
    backup: &StoredBackup,
    monitor: &dyn ProgressMonitor,
) -> Result<bool, UploadError> {
    let mut buf = vec![0; 1 << 20];
    // The block hashes are not uploaded.
    let names = backup.record.sha256.keys();
    for name in names.filter(|name| *name != block_hashes::FILE) {
        let Ok(file) = UncachedFile::open(&backup.path(name)) else {
            return Ok(false);
        };
        monitor.step("checking", file.size_bytes);
        let (mut file, mut hasher) = (file.into_reader(), SourceHasher::for_file(backup, name));
        loop {
            let bytes = match file.read(&mut buf) {
                Ok(0) => break,
                Ok(bytes) => bytes,
                Err(_) => return Ok(false),
            };
            hasher.update(buf.get(..bytes).unwrap_or_default());
            if monitor.advance(bytes as u64).is_break() {
                return Err(UploadError::Stopped);
            }
        }
        if !hasher.matches_metadata(backup, name) {
            return Ok(false);
        }
    }
    Ok(true)
}
