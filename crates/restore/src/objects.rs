//! A few objects in the data of a member or a backup. What cannot be read is left out: whether data is good is checked elsewhere.

use super::source::Source;
use crate::data_dir_lock::DB_FILE;
use disk::regular_file::LocalFile;
use etcd_file::ReadAt;
use etcd_file::keyspace::{KeyspaceError, newest_values, values_at};
use kubernetes_objects::{VolumeAttachment, cluster_namespace_keys, uid_of, volume_attachments};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// An object of the API server has at most 1.5 MiB.
const MAX_OBJECT_BYTES: u64 = 2 << 20;

/// The newest values of these keys in the database of a stopped member, or of a backup. A key is only looked up if its newest change is at the given
/// revision, and otherwise found in a pass over everything.
#[must_use]
pub fn values_in(path: &Path, keys: &BTreeMap<Vec<u8>, i64>) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let found = read(path, &|database| {
        let mut found = values_at(database, keys, MAX_OBJECT_BYTES)?;
        // Its newest change may be in the log only.
        let missing = keys.keys().filter(|key| !found.contains_key(*key));
        let missing: BTreeSet<_> = missing.cloned().collect();
        if !missing.is_empty() {
            found.extend(newest_values(database, &missing, MAX_OBJECT_BYTES)?);
        }
        Ok(found)
    });
    found.unwrap_or_default()
}

/// Which volumes are attached to which nodes, in the same data.
#[must_use]
pub fn attachments_in(path: &Path) -> Vec<VolumeAttachment> {
    read(path, &|database| volume_attachments(database)).unwrap_or_default()
}

/// Reads the database of a stopped member, or of a backup.
fn read<T>(path: &Path, read: &dyn Fn(&dyn ReadAt) -> Result<T, KeyspaceError>) -> Option<T> {
    let db = path.join(DB_FILE);
    match db.symlink_metadata() {
        Ok(_) => read(&LocalFile::open(&db).ok()?).ok(),
        Err(_) => read(&Source::open(path).ok()?.data()).ok(),
    }
}

/// The newest value of a key there.
#[must_use]
pub fn value_in(path: &Path, key: &str) -> Option<Vec<u8>> {
    newest_of(path, &[key])
}

/// The newest value of the first of these keys that exists.
fn newest_of(path: &Path, keys: &[&str]) -> Option<Vec<u8>> {
    let wanted = keys.iter().map(|key| key.as_bytes().to_vec()).collect();
    let mut found = read(path, &|database| {
        newest_values(database, &wanted, MAX_OBJECT_BYTES)
    })?;
    keys.iter().find_map(|key| found.remove(key.as_bytes()))
}

/// The uid of the cluster in the data of a backup: that of the namespace kube-system.
#[must_use]
pub fn cluster_uid(backup: &Path) -> Option<String> {
    let keys = cluster_namespace_keys();
    uid_of(&newest_of(backup, &keys.each_ref().map(String::as_str))?)
}
