//! Checks that the files of a local backup have not changed since they were verified.

use crate::upload_error::CopyError;
use disk::direct_read::DeviceFile;
use disk::progress::Monitor;
use repository::directory::Backup;
use repository::directory::block_hashes;
use ring::digest::{Context, SHA256, digest};
use std::io::Read;
use text::hex::hex;

pub(crate) enum Proof {
    /// Uses the snapshot's block hashes, which are over ten times faster than SHA-256 on CPUs
    /// without SHA instructions.
    Blocks(Box<block_hashes::Hasher>),
    Sha256(Box<Context>),
}

impl Proof {
    pub(crate) fn of(backup: &Backup, name: &str) -> Self {
        let has_blocks = backup.record.sha256.contains_key(block_hashes::FILE);
        match has_blocks && backup.path(name) == backup.snapshot() {
            true => Proof::Blocks(Box::default()),
            false => Proof::Sha256(Box::new(Context::new(&SHA256))),
        }
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        match self {
            Proof::Blocks(hasher) => hasher.update(bytes),
            Proof::Sha256(context) => context.update(bytes),
        }
    }

    /// Returns whether the hashed bytes match the backup's metadata.
    pub(crate) fn holds(self, backup: &Backup, name: &str) -> bool {
        let (name, found) = match self {
            Proof::Blocks(hasher) => (block_hashes::FILE, digest(&SHA256, &hasher.finish())),
            Proof::Sha256(context) => (name, context.finish()),
        };
        backup.record.sha256.get(name) == Some(&hex(found.as_ref()))
    }
}

/// Returns whether all files to upload are readable and match the backup's metadata.
pub(crate) fn is_whole(backup: &Backup, monitor: &dyn Monitor) -> Result<bool, CopyError> {
    let mut buf = vec![0; 1 << 20];
    // The block hashes are not uploaded.
    for name in backup
        .record
        .sha256
        .keys()
        .filter(|name| *name != block_hashes::FILE)
    {
        let Ok(file) = DeviceFile::open(&backup.path(name)) else {
            return Ok(false);
        };
        monitor.step("checking", file.size_bytes);
        let (mut file, mut proof) = (file.into_reader(), Proof::of(backup, name));
        loop {
            let bytes = match file.read(&mut buf) {
                Ok(0) => break,
                Ok(bytes) => bytes,
                Err(_) => return Ok(false),
            };
            proof.update(buf.get(..bytes).unwrap_or_default());
            if monitor.advance(bytes as u64).is_break() {
                return Err(CopyError::Stopped);
            }
        }
        if !proof.holds(backup, name) {
            return Ok(false);
        }
    }
    Ok(true)
}
