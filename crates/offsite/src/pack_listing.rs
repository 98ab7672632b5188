//! Lists the packs of a lineage in a store, and compares them with what the node uploaded to detect
//! lost ones.

use crate::format::{
    ObjectLossKind, OffsiteObjectKey, OffsiteRetention, ROOT, SidecarObjectKind, UploadLineage,
    format_key_time,
};
use crate::store::{ObjectLockMode, Store, StoreError, StoredObject};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// The size and the archive status of each listed object, by name.
pub struct PackListing(HashMap<String, (u64, bool)>);

impl PackListing {
    /// Lists the packs that expire at `from` or later.
    pub fn load(
        store: &dyn Store,
        lineage: &UploadLineage,
        from: Timestamp,
    ) -> Result<Self, StoreError> {
        let mut all = Vec::new();
        for dir in OffsiteObjectKey::dirs("data", lineage) {
            all.extend(store.list_from(&dir, &format_key_time(from))?);
        }
        check_archives(store, &mut all);
        let objects = all.into_iter();
        let objects = objects.map(|object| (object.name, (object.bytes, object.is_archived)));
        Ok(PackListing(objects.collect()))
    }

    /// Returns why a pack is unusable, if it is. `key` is relative to `ROOT`.
    #[must_use]
    pub fn loss(&self, key: &str, bytes: u64) -> Option<ObjectLossKind> {
        let is_marked = self.is_marked(key);
        let listed = self.listed_loss(key, bytes);
        listed.or(is_marked.then_some(ObjectLossKind::Damaged))
    }

    /// Like `loss`, but ignores corruption markers.
    pub(crate) fn listed_loss(&self, key: &str, bytes: u64) -> Option<ObjectLossKind> {
        match self.0.get(&format!("{ROOT}/{key}")) {
            None => Some(ObjectLossKind::Missing),
            Some((size, _)) if *size != bytes => Some(ObjectLossKind::Damaged),
            Some((_, is_archived)) => is_archived.then_some(ObjectLossKind::Archived),
        }
    }

    /// Returns whether a pack has a corruption marker. Any writer can create one.
    pub(crate) fn is_marked(&self, key: &str) -> bool {
        let marker = SidecarObjectKind::Corrupt.name(&format!("{ROOT}/{key}"));
        self.0.contains_key(&marker)
    }
}

/// Clears `is_archived` if sample reads succeed. A storage class name is no proof: MinIO reports
/// user-defined tier names, and Ceph allows any name.
pub(crate) fn check_archives(store: &dyn Store, objects: &mut [StoredObject]) {
    const TRIES: usize = 3;
    let archived = objects.iter().filter(|object| object.is_archived);
    let step = archived.clone().count().div_ceil(TRIES).max(1);
    let mut samples = archived.step_by(step);
    if samples.all(|object| store.get_range(&object.name, 0, 1).is_ok()) {
        for object in objects {
            object.is_archived = false;
        }
    }
}

/// Writes a corruption marker, which the node and listings will see. Returns whether it succeeded.
pub(crate) fn mark_corrupt(store: &dyn Store, object: &str) -> bool {
    let text = "this file marks the object of the same name (without .damaged) as corrupt. That \
        object does not match what the node uploaded\n";
    let marker = SidecarObjectKind::Corrupt.name(object);
    store.put(&marker, text.into()).is_ok()
}

/// The state of a pack that the node has uploaded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredPack {
    /// The object name, relative to `ROOT`.
    pub(crate) key: String,
    pub(crate) bytes: u64,
    pub(crate) sha256: String,
    pub(crate) units: u64,
    /// When the pack was last uploaded or scrubbed.
    #[serde(default)]
    pub(crate) seen_at: Option<Timestamp>,
    /// The problem that the last scrub found, and when. Only a successful read clears it.
    #[serde(default)]
    pub(crate) found: Option<(ObjectLossKind, Timestamp)>,
    /// Since when reads of this pack fail while others succeed.
    #[serde(default)]
    pub(crate) fails_since: Option<Timestamp>,
    /// Whether a scrub disproved the pack's corruption marker.
    #[serde(default)]
    pub(crate) is_mark_wrong: bool,
    /// Older versions do not record the lock.
    #[serde(default)]
    pub(crate) lock: ObjectLockMode,
    /// Older versions do not record the upload time.
    #[serde(default)]
    pub(crate) sent_at: Option<Timestamp>,
}

impl StoredPack {
    /// Returns when the pack may be deleted. If `keep` was shortened, lifecycle rules delete it
    /// before the time in its name.
    pub(crate) fn retained_until(&self, keep: OffsiteRetention) -> Option<Timestamp> {
        let key = OffsiteObjectKey::parse_relative(&self.key)?;
        let by_rule = self.sent_at.zip(keep.max_object_age(key.class));
        let by_rule = by_rule.and_then(|(sent_at, needed)| sent_at.checked_add(needed).ok());
        Some(by_rule.map_or(key.expires, |by_rule| by_rule.min(key.expires)))
    }

    /// Returns why the pack is unusable, according to the listing and the last scrub.
    pub(crate) fn loss(&self, listing: &PackListing) -> Option<ObjectLossKind> {
        let listed = listing.listed_loss(&self.key, self.bytes);
        let scrubbed = self.found.map(|(loss, _)| loss);
        let marked = self
            .has_unchecked_marker(listing)
            .then_some(ObjectLossKind::Damaged);
        listed.or(scrubbed).or(marked)
    }

    /// Returns whether the pack has a corruption marker that no scrub has checked yet.
    pub(crate) fn has_unchecked_marker(&self, listing: &PackListing) -> bool {
        self.found.is_none() && !self.is_mark_wrong && listing.is_marked(&self.key)
    }
}
