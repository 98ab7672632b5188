//! Provides a store wrapper that fails selected reads and deletions.

use bytes::Bytes;
use offsite::store::{PutOutcome, Store, StoreError, StoredObject};

pub(crate) struct FailingStoreWrapper<F> {
    store: Box<dyn Store + Send>,
    /// Takes the operation and the object's name, and returns whether to fail.
    fails: F,
}

impl<F: Fn(&str, &str) -> bool> FailingStoreWrapper<F> {
    pub(crate) fn new(store: Box<dyn Store + Send>, fails: F) -> Self {
        FailingStoreWrapper { store, fails }
    }
}

impl<F: Fn(&str, &str) -> bool + Sync> Store for FailingStoreWrapper<F> {
    fn name(&self) -> String {
        self.store.name()
    }

    fn list(&self, dir: &str) -> Result<Vec<StoredObject>, StoreError> {
        self.store.list(dir)
    }

    fn list_dirs(&self, dir: &str) -> Result<Vec<String>, StoreError> {
        self.store.list_dirs(dir)
    }

    fn put(&self, name: &str, bytes: Bytes) -> Result<PutOutcome, StoreError> {
        self.store.put(name, bytes)
    }

    fn overwrite(&self, name: &str, bytes: Bytes) -> Result<(), StoreError> {
        self.store.overwrite(name, bytes)
    }

    fn get(&self, name: &str, max_bytes: u64) -> Result<Bytes, StoreError> {
        if (self.fails)("read", name) {
            return Err(StoreError::Failed {
                store: self.name(),
                action: "read",
                name: name.into(),
                problem: "Input/output error".into(),
            });
        }
        self.store.get(name, max_bytes)
    }

    fn size(&self, name: &str) -> Result<Option<u64>, StoreError> {
        self.store.size(name)
    }

    fn get_range(&self, name: &str, start: u64, bytes: u64) -> Result<Bytes, StoreError> {
        self.store.get_range(name, start, bytes)
    }

    fn remove(&self, name: &str) -> Result<(), StoreError> {
        if (self.fails)("delete", name) {
            return Err(StoreError::Refused {
                store: self.name(),
                action: "delete",
                name: name.into(),
                problem: "a policy protects it".into(),
            });
        }
        self.store.remove(name)
    }
}
