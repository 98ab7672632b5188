//! Lists the off-site backups in a store from the names of their manifests.

use crate::catalog::creation_times::{estimate_creation_times, upload_time_if_name_is_ahead};
use crate::catalog::filter::OffsiteFilter;
use crate::format::{OffsiteObjectKey, OffsiteObjectKind, SidecarObjectKind};
use crate::store::{Store, StoreError};
use jiff::Timestamp;
use repository::directory::format_backup_name;
use std::collections::BTreeSet;

/// Far larger than the manifest of the largest possible etcd database.
pub(crate) const MAX_MANIFEST_BYTES: u64 = 32 << 20;

/// An off-site backup, as described by a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsiteBackup {
    pub key: OffsiteObjectKey,
    /// The name of the backup.
    pub backup: String,
    pub revision: i64,
    /// The creation time, formatted as a backup name.
    pub created: String,
    /// The upload time, if the backup's name is in the future.
    pub arrived_at: Option<Timestamp>,
    /// The size of the manifest.
    pub bytes: u64,
    /// Whether the manifest has a corruption marker.
    pub is_marked: bool,
    /// The etcd member ID, if it was looked up.
    pub member: Option<String>,
    /// The fingerprint of the Kubernetes cluster, if it was looked up and is known.
    pub cluster: Option<String>,
}

pub struct OffsiteListing {
    /// Newest first.
    pub copies: Vec<OffsiteBackup>,
    /// Manifests that are absent although their pack references exist.
    pub missing: BTreeSet<OffsiteObjectKey>,
}

/// Lists the backups in a store, newest first.
pub fn list_backups(
    store: &dyn Store,
    whose: &OffsiteFilter<'_>,
) -> Result<Vec<OffsiteBackup>, StoreError> {
    Ok(list_backups_and_missing(store, whose)?.copies)
}

/// Lists the backups in a store, and the manifests that are missing.
pub fn list_backups_and_missing(
    store: &dyn Store,
    whose: &OffsiteFilter<'_>,
) -> Result<OffsiteListing, StoreError> {
    let mut found = Vec::new();
    let mut missing = BTreeSet::new();
    let mut marked = BTreeSet::new();
    for dir in whose.manifest_dirs(store)? {
        for object in store.list(&dir)? {
            marked.extend(SidecarObjectKind::Corrupt.parse_subject(&object.name));
            missing.extend(SidecarObjectKind::References.parse_subject(&object.name));
            if let Ok(key) = object.name.parse::<OffsiteObjectKey>() {
                found.push((key, object));
            }
        }
    }
    let written = found.iter().map(|(key, object)| (key, object.written_at));
    let created = estimate_creation_times(written, Timestamp::now());
    let copies = found.iter().filter_map(|(key, object)| {
        let OffsiteObjectKind::Manifest { backup, revision } = key.kind.clone() else {
            return None;
        };
        let created = created.get(key)?.clone();
        Some(OffsiteBackup {
            arrived_at: upload_time_if_name_is_ahead(&backup, object.written_at)
                .filter(|at| format_backup_name(*at) == created),
            created,
            bytes: object.bytes,
            member: None,
            cluster: None,
            is_marked: marked.contains(key),
            key: key.clone(),
            backup,
            revision,
        })
    });
    let mut copies: Vec<_> = copies.collect();
    copies.sort_by(|a, b| (&b.created, &b.backup, &b.key).cmp(&(&a.created, &a.backup, &a.key)));
    for copy in &copies {
        missing.remove(&copy.key);
    }
    Ok(OffsiteListing { copies, missing })
}
