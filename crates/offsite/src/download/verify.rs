//! Verifies an off-site backup against its manifest without writing to disk.

use crate::catalog::backups::OffsiteBackup;
use crate::download::backup::load_manifest_and_unmark;
use crate::download::error::{FetchError, check_hash};
use crate::download::packs::read_packs;
use crate::encryption::AgeIdentities;
use crate::format::{Manifest, ManifestError, ManifestFile, UNIT_BYTES, without_trailer};
use crate::store::Store;
use crate::upload_state::{UNUSED, UnitHash, UnitHashKey};
use disk::progress::ProgressMonitor;
use std::sync::{Mutex, PoisonError};

/// Far larger than any etcd database.
const MAX_FILE_BYTES: u64 = 1 << 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OffsiteVerifyStats {
    pub objects: u64,
    pub bytes: u64,
}

impl OffsiteVerifyStats {
    pub(crate) fn of(manifest: &Manifest) -> Self {
        let packs = &manifest.head.packs;
        OffsiteVerifyStats {
            objects: packs.len() as u64 + 1,
            bytes: packs.iter().map(|pack| pack.bytes).sum(),
        }
    }
}

/// Downloads, decrypts and checks every object that a backup references.
pub fn verify(
    store: &dyn Store,
    copy: &OffsiteBackup,
    identities: Option<&AgeIdentities>,
    signer: Option<&str>,
    monitor: &dyn ProgressMonitor,
) -> Result<OffsiteVerifyStats, FetchError> {
    let manifest = load_manifest_and_unmark(store, copy, identities, signer)?;
    let head = &manifest.head;
    let hash_key = UnitHashKey(manifest.hash_key);
    if head.files.iter().any(|file| file.bytes > MAX_FILE_BYTES) {
        let source = ManifestError::Corrupt("implausible file size".into());
        let name = copy.key.to_string();
        return Err(FetchError::Manifest { name, source });
    }
    let snapshot = format!("snapshot_{}.db", copy.backup);
    let files = head.files.iter();
    let files: Vec<_> = files.map(|file| UnitHashes::new(file, &snapshot)).collect();
    let hash_units = |file: usize, unit: u64, bytes: &[u8]| {
        if let Some(file) = files.get(file) {
            file.add_units(hash_key, unit, bytes);
        }
        Ok(())
    };
    read_packs(store, &manifest, identities, monitor, &hash_units, |_| {
        Ok(())
    })?;
    for (hashes, file) in files.iter().zip(&head.files) {
        check_hash(&file.name, &hashes.file_hash(file), &file.hash)?;
    }
    Ok(OffsiteVerifyStats::of(&manifest))
}

/// The hashes of a file's stored units.
struct UnitHashes {
    /// The stored length of the file.
    bytes: u64,
    units: Mutex<Vec<UnitHash>>,
}

impl UnitHashes {
    fn new(file: &ManifestFile, snapshot: &str) -> Self {
        UnitHashes {
            bytes: without_trailer(file.bytes, file.name == snapshot),
            units: Mutex::default(),
        }
    }

    fn add_units(&self, key: UnitHashKey, first: u64, bytes: &[u8]) {
        let hash = |(unit, bytes): (u64, &[u8])| {
            let length = self.bytes.saturating_sub(unit * UNIT_BYTES as u64);
            let length = length.min(bytes.len() as u64) as usize;
            key.hash(bytes.get(..length).unwrap_or_default())
        };
        let hashes: Vec<_> = (first..).zip(bytes.chunks(UNIT_BYTES)).map(hash).collect();
        let (start, end) = (first as usize, first as usize + hashes.len());
        let mut units = self.units.lock().unwrap_or_else(PoisonError::into_inner);
        if units.len() < end {
            units.resize(end, UNUSED);
        }
        if let Some(units) = units.get_mut(start..end) {
            units.copy_from_slice(&hashes);
        }
    }

    fn file_hash(&self, file: &ManifestFile) -> String {
        let units = self.units.lock().unwrap_or_else(PoisonError::into_inner);
        let mut hasher = blake3::Hasher::new();
        for unit in 0..file.units() {
            hasher.update(units.get(unit as usize).unwrap_or(&UNUSED));
        }
        hasher.finalize().to_hex().to_string()
    }
}
