//! What a store has of the packs of a lineage, and what it has lost.

pub use crate::format::Loss;
use crate::format::{Beside, Holder, Key, ROOT, time_text};
use crate::store::{Store, StoreError, StoredObject};
use jiff::Timestamp;
use std::collections::HashMap;

/// What a store has of a lineage.
pub struct Stored(HashMap<String, (u64, bool)>);

impl Stored {
    /// The packs that stay at least until a time.
    ///
    /// # Errors
    /// The store did not answer, or refused.
    pub fn packs(store: &dyn Store, holder: &Holder, from: Timestamp) -> Result<Self, StoreError> {
        let mut all = Vec::new();
        for dir in Key::dirs("data", holder) {
            all.extend(store.list_from(&dir, &time_text(from))?);
        }
        check_archives(store, &mut all);
        Ok(Self::new(all))
    }

    fn new(objects: Vec<StoredObject>) -> Self {
        let objects = objects.into_iter();
        let objects = objects.map(|object| (object.name, (object.bytes, object.is_archived)));
        Stored(objects.collect())
    }

    /// What has happened to a pack, if something has. `key` is its name from the class on.
    #[must_use]
    pub fn loss(&self, key: &str, bytes: u64) -> Option<Loss> {
        let is_marked = self.is_marked(key);
        let listed = self.listed_loss(key, bytes);
        listed.or(is_marked.then_some(Loss::Damaged))
    }

    /// The same by what only the store itself can say.
    pub(crate) fn listed_loss(&self, key: &str, bytes: u64) -> Option<Loss> {
        match self.0.get(&format!("{ROOT}/{key}")) {
            None => Some(Loss::Missing),
            Some((found, _)) if *found != bytes => Some(Loss::Damaged),
            Some((_, is_archived)) => is_archived.then_some(Loss::Archived),
        }
    }

    /// Whether somebody says that a pack is damaged. Everybody who can write can say so.
    pub(crate) fn is_marked(&self, key: &str) -> bool {
        let mark = Beside::Damaged.name(&format!("{ROOT}/{key}"));
        self.0.contains_key(&mark)
    }
}

/// The name of a storage class need not mean an archive: MinIO shows the name that a person gave to a tier, and Ceph has free names. So some objects are
/// read before it is believed.
pub(crate) fn check_archives(store: &dyn Store, objects: &mut [StoredObject]) {
    const TRIES: usize = 3;
    let archived = objects.iter().filter(|object| object.is_archived);
    let step = archived.clone().count().div_ceil(TRIES).max(1);
    let mut tried = archived.step_by(step);
    if tried.all(|object| store.get_part(&object.name, 0, 1).is_ok()) {
        for object in objects {
            object.is_archived = false;
        }
    }
}

/// Lets the node and everybody who lists copies know that an object is damaged. Returns whether that was possible.
pub(crate) fn mark_damaged(store: &dyn Store, object: &str) -> bool {
    let text = "this file marks the object of the same name (without .damaged) as corrupt. Its \
        contents do not match what the node uploaded\n";
    let mark = Beside::Damaged.name(object);
    store.put(&mark, text.into()).is_ok()
}
