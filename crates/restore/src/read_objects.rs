//! Reads individual objects from a backup or a stopped member's database. Unreadable data is
//! skipped, because integrity is verified elsewhere.

use super::source::RestoreSource;
use crate::stopped_member_state::DB_FILE;
use disk::regular_file::RegularFile;
use etcd_file::ReadAt;
use etcd_file::keyspace::{KeyspaceError, newest_values, values_at};
use kubernetes_objects::{
    VolumeAttachment, cluster_namespace_keys, object_uid, volume_attachments,
};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The API server limits objects to 1.5 MiB.
const MAX_OBJECT_BYTES: u64 = 2 << 20;

/// Returns the newest values of `keys`. Each key is looked up at its given revision; keys that are
/// not found there require a full scan.
#[must_use]
pub fn read_stored_values(
    path: &Path,
    keys: &BTreeMap<Vec<u8>, i64>,
) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let values = read(path, &|database| {
        let mut values = values_at(database, keys, MAX_OBJECT_BYTES)?;
        // A key's newest change may exist only in the WAL.
        let missing = keys.keys().filter(|key| !values.contains_key(*key));
        let missing: BTreeSet<_> = missing.cloned().collect();
        if !missing.is_empty() {
            values.extend(newest_values(database, &missing, MAX_OBJECT_BYTES)?);
        }
        Ok(values)
    });
    values.unwrap_or_default()
}

#[must_use]
pub fn read_volume_attachments(path: &Path) -> Vec<VolumeAttachment> {
    read(path, &|database| volume_attachments(database)).unwrap_or_default()
}

/// Applies `read` to the database of a stopped member or a backup.
fn read<T>(path: &Path, read: &dyn Fn(&dyn ReadAt) -> Result<T, KeyspaceError>) -> Option<T> {
    let db = path.join(DB_FILE);
    match db.symlink_metadata() {
        Ok(_) => read(&RegularFile::open(&db).ok()?).ok(),
        Err(_) => read(&RestoreSource::open(path).ok()?.data()).ok(),
    }
}

/// Returns the newest value of `key`.
#[must_use]
pub fn read_stored_value(path: &Path, key: &str) -> Option<Vec<u8>> {
    read_first_existing(path, &[key])
}

/// Returns the newest value of the first of `keys` that exists.
fn read_first_existing(path: &Path, keys: &[&str]) -> Option<Vec<u8>> {
    let requested = keys.iter().map(|key| key.as_bytes().to_vec()).collect();
    let mut values = read(path, &|database| {
        newest_values(database, &requested, MAX_OBJECT_BYTES)
    })?;
    keys.iter().find_map(|key| values.remove(key.as_bytes()))
}

/// Returns the UID of the `kube-system` namespace, which identifies the cluster.
#[must_use]
pub fn cluster_uid(backup: &Path) -> Option<String> {
    let keys = cluster_namespace_keys();
    object_uid(&read_first_existing(
        backup,
        &keys.each_ref().map(String::as_str),
    )?)
}
