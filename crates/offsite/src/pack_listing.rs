//! Lists the packs of a lineage in a store, and detects lost ones.

use crate::format::{
    ObjectLossKind, OffsiteObjectKey, ROOT, SidecarObjectKind, UploadLineage, format_key_time,
};
use crate::store::{Store, StoreError, StoredObject};
use jiff::Timestamp;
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
