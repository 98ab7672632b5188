//! Downloads an off-site backup, and verifies it before renaming it to an ordinary backup
//! directory.

use crate::catalog::backups::{MAX_MANIFEST_BYTES, OffsiteBackup};
use crate::download::error::{FetchError, check_hash};
use crate::download::file_assembly::{IncomingFile, write_error};
use crate::download::packs::{get_object, read_packs};
use crate::encryption::{AgeIdentities, OffsiteDecodeError, decode_object};
use crate::format::{
    Manifest, ManifestPack, ObjectLossKind, OffsiteObjectKey, ROOT, SidecarObjectKind, sha256_hex,
};
use crate::pack_listing::{PackListing, mark_corrupt};
use crate::store::Store;
use crate::upload_state::UnitHashKey;
use disk::durable_file;
use disk::progress::ProgressMonitor;
use policy::metadata::BackupMetadata;
use repository::directory::{Repository, block_hashes};
use repository::logbook::file;
use repository::transfer::{IncomingBackup, select_backup};
use repository::verify::report::VerifyReport;
use repository::verify::snapshot::EarlyChecks;
use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};

/// Downloads, decrypts and authenticates a manifest. Marks it if it is corrupt.
pub fn load_manifest(
    store: &dyn Store,
    key: &OffsiteObjectKey,
    identities: Option<&AgeIdentities>,
    signer: Option<&str>,
) -> Result<Manifest, FetchError> {
    let manifest = match read_manifest(store, key, identities) {
        // Retry once, in case the object was corrupted in transit.
        Err(
            FetchError::Open {
                source: OffsiteDecodeError::Damaged(_),
                ..
            }
            | FetchError::Manifest { .. },
        ) => read_manifest(store, key, identities),
        read => read,
    };
    if let Err(FetchError::Open {
        name,
        source: OffsiteDecodeError::Damaged(_),
    }) = &manifest
    {
        mark_corrupt(store, name);
    }
    let manifest = manifest?;
    match signer.filter(|signer| !signer.eq_ignore_ascii_case(&manifest.head.signer)) {
        Some(expected) => Err(FetchError::Signer {
            name: key.to_string(),
            found: manifest.head.signer,
            expected: expected.into(),
        }),
        None => Ok(manifest),
    }
}

/// Like `load_manifest`, but also tries to delete a false corruption marker. After a disaster, no node
/// is left to do that.
pub(crate) fn load_manifest_and_unmark(
    store: &dyn Store,
    copy: &OffsiteBackup,
    identities: Option<&AgeIdentities>,
    signer: Option<&str>,
) -> Result<Manifest, FetchError> {
    let manifest = load_manifest(store, &copy.key, identities, signer)?;
    if copy.is_marked {
        let _ = store.remove(&SidecarObjectKind::Corrupt.name(&copy.key.to_string()));
    }
    Ok(manifest)
}

/// Returns the metadata of a backup, or `None` if its manifest cannot be read.
pub fn load_metadata(
    store: &dyn Store,
    key: &OffsiteObjectKey,
    identities: Option<&AgeIdentities>,
) -> Option<BackupMetadata> {
    if key.encrypted && identities.is_none() {
        return None;
    }
    let manifest = load_manifest(store, key, identities, None).ok()?;
    BackupMetadata::from_json(manifest.head.record.as_bytes()).ok()
}

fn read_manifest(
    store: &dyn Store,
    key: &OffsiteObjectKey,
    identities: Option<&AgeIdentities>,
) -> Result<Manifest, FetchError> {
    let name = key.to_string();
    let object = get_object(store, &name, MAX_MANIFEST_BYTES)?;
    let open_error = |source| FetchError::Open {
        name: name.clone(),
        source,
    };
    let content = decode_object(&object, key.encrypted, identities).map_err(open_error)?;
    let mut bytes = Vec::new();
    let read = content.take(MAX_MANIFEST_BYTES).read_to_end(&mut bytes);
    read.map_err(|error| open_error(OffsiteDecodeError::Damaged(error.to_string())))?;
    Manifest::decode(&bytes, key).map_err(|source| FetchError::Manifest { name, source })
}

/// Downloads a backup into a new directory below `dir` and verifies it. `seen_revision` is stored
/// in its metadata. Leaves nothing behind on failure.
pub fn fetch(
    store: &dyn Store,
    copy: &OffsiteBackup,
    identities: Option<&AgeIdentities>,
    signer: Option<&str>,
    dir: &Path,
    seen_revision: Option<i64>,
    monitor: &dyn ProgressMonitor,
) -> Result<(PathBuf, VerifyReport), FetchError> {
    let manifest = load_manifest_and_unmark(store, copy, identities, signer)?;
    let head = &manifest.head;
    let name = copy.key.to_string();
    let record = BackupMetadata::from_json(head.record.as_bytes());
    let record = record.map_err(|source| FetchError::Metadata {
        name: name.clone(),
        source,
    })?;
    if let Some(path) = find_earlier_download(dir, &copy.backup, &record) {
        return Err(FetchError::AlreadyDownloaded { path });
    }
    check_packs(store, copy, &head.packs)?;
    let mut staged = IncomingBackup::begin(dir, &copy.backup, record)?;
    let mut files = Vec::new();
    for file in &head.files {
        if !staged.record.sha256.contains_key(&file.name) || file.name == block_hashes::FILE {
            return Err(FetchError::File {
                name,
                file: file.name.clone(),
            });
        }
        let path = staged.path(&file.name)?;
        files.push(IncomingFile::create(path, file.bytes)?);
    }
    let hash_key = UnitHashKey(manifest.hash_key);
    let write_units = |file: usize, unit: u64, bytes: &[u8]| match files.get(file) {
        Some(file) => file.write(unit, bytes),
        None => Ok(()),
    };
    let mut early = EarlyChecks::default();
    let sha256 = read_packs(
        store,
        &manifest,
        identities,
        monitor,
        &write_units,
        |progress| {
            let mut sha256 = BTreeMap::new();
            for ((incoming, file), extents) in files.iter().zip(&head.files).zip(&manifest.extents)
            {
                let is_snapshot = staged.is_snapshot(&file.name);
                let downloaded = if is_snapshot {
                    let (hashes, checks) =
                        incoming.finish_snapshot(hash_key, extents, progress, monitor)?;
                    early = checks;
                    hashes
                } else {
                    incoming.finish(hash_key, extents, progress)?
                };
                check_hash(&file.name, &downloaded.hash, &file.hash)?;
                // Only a snapshot may differ, because its unused pages are downloaded as zeros.
                if !is_snapshot {
                    let recorded = staged.record.sha256.get(&file.name);
                    let recorded = recorded.map_or("", String::as_str);
                    check_hash(&file.name, &downloaded.sha256, recorded)?;
                }
                sha256.insert(file.name.clone(), downloaded.sha256);
                if let Some(hashes) = downloaded.blocks {
                    let path = staged.path(block_hashes::FILE)?;
                    durable_file::write(&path, &hashes).map_err(write_error(&path))?;
                    sha256.insert(block_hashes::FILE.into(), sha256_hex(&hashes));
                }
            }
            Ok(sha256)
        },
    )?;
    staged.record.sha256 = sha256;
    staged.record.is_brought = true;
    staged.record.seen_revision = seen_revision;
    // A downloaded backup shares no pages with local backups.
    staged.record.shares_pages_with = None;
    staged.record.changed_bytes = None;
    if !head.logbook.is_empty() {
        let path = staged.path(block_hashes::FILE)?.with_file_name(file::FILE);
        durable_file::write(&path, head.logbook.as_bytes()).map_err(write_error(&path))?;
    }
    staged.write_metadata()?;
    // Windows cannot rename a directory that contains open files.
    drop(files);
    Ok(staged.verify_rest_and_publish(early, monitor)?)
}

/// Checks that all packs exist, to avoid downloading gigabytes in vain.
fn check_packs(
    store: &dyn Store,
    copy: &OffsiteBackup,
    packs: &[ManifestPack],
) -> Result<(), FetchError> {
    let listing = PackListing::load(store, &copy.key.lineage, copy.key.expires)?;
    for pack in packs {
        let name = format!("{ROOT}/{}", pack.key);
        match listing.loss(&pack.key, pack.bytes) {
            Some(loss @ ObjectLossKind::Missing) => {
                return Err(FetchError::Lost {
                    name: copy.key.to_string(),
                    pack: name,
                    loss,
                });
            }
            // The listing does not show a temporary restore from archive storage.
            Some(ObjectLossKind::Archived) => drop(store.get_range(&name, 0, 1)?),
            // Any writer can create a marker, so the pack's hash decides.
            Some(ObjectLossKind::Damaged) | None => {}
        }
    }
    Ok(())
}

/// Returns the path of an earlier download of this backup. The name alone is not enough, because
/// two nodes can use the same one.
fn find_earlier_download(dir: &Path, name: &str, record: &BackupMetadata) -> Option<PathBuf> {
    let existing = select_backup(&Repository::open(dir).ok()?, Some(name)).ok()?;
    let is_same =
        existing.record.node == record.node && existing.record.snapshot == record.snapshot;
    is_same.then(|| dir.join(name))
}
