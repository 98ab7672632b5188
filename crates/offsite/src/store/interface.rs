//! Defines the interface that all storage backends implement.

use super::settings::ObjectLockMode;
use bytes::Bytes;
use jiff::Timestamp;
use std::path::Path;
use text::shell::ShellCommand;

/// An entry of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredObject {
    pub name: String,
    pub bytes: u64,
    /// The write time, on the store's clock.
    pub written_at: Option<Timestamp>,
    /// Whether the object must be restored from archive storage before it can be read.
    pub is_archived: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PutOutcome {
    Created,
    /// An object with this name exists, and was not changed.
    Exists,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockedPutOutcome {
    /// Whether the store reports the lock.
    pub is_lock_reported: bool,
    pub version: Option<String>,
}

/// Begins the name of each rule and policy that etcd-lifeboat generates.
pub(crate) const RULE_NAME_PREFIX: &str = "etcd-copies-";

/// When a lifecycle rule deletes an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LifecycleExpiration {
    pub at: Timestamp,
    /// Whether etcd-lifeboat generated the rule.
    pub is_printed: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("object {name} not found in {store}")]
    Missing { store: String, name: String },
    #[error(
        "{name} in {store} has been moved to archive storage. Restore it with your \
         provider's tools (this can take hours), or use another backup. To prevent this in \
         the future, change the bucket's lifecycle rules"
    )]
    Archived { store: String, name: String },
    #[error(
        "{store} denied the request to {action} {name}: {problem}; check the credentials and \
         their permissions"
    )]
    Refused {
        store: String,
        action: &'static str,
        name: String,
        problem: String,
    },
    #[error("cannot {action} {name} in {store}: {problem}")]
    Failed {
        store: String,
        action: &'static str,
        name: String,
        problem: String,
    },
    #[error(
        "{store} is full: {problem}; delete expired backups with `{}`, shorten the retention \
         period, or add space",
        ShellCommand::new("etcd-lifeboat offsite prune").arg(store)
    )]
    Full { store: String, problem: String },
    #[error("{name} in {store} is too large: {bytes} bytes (maximum {max_bytes})")]
    TooLarge {
        store: String,
        name: String,
        bytes: u64,
        max_bytes: u64,
    },
    #[error(
        "{store} has more than {max} objects under {name}. Narrow the selection with --node or \
         --cluster, and delete old backups with `etcd-lifeboat offsite prune`"
    )]
    TooMany {
        store: String,
        name: String,
        max: usize,
    },
}

/// Far more objects than a regularly pruned cluster has.
pub(crate) const MAX_LISTED: usize = 2_000_000;

/// A destination for off-site backups. Object names are relative to it.
pub trait Store: Sync {
    /// Returns a display name that contains no secrets.
    fn name(&self) -> String;

    /// Lists all objects below a directory, which need not exist.
    fn list(&self, dir: &str) -> Result<Vec<StoredObject>, StoreError>;

    /// Like `list`, but skips names before `first`. Names begin with their expiry time, so this
    /// skips years of unpruned objects.
    fn list_from(&self, dir: &str, first: &str) -> Result<Vec<StoredObject>, StoreError> {
        let first = format!("{dir}/{first}");
        let mut objects = self.list(dir)?;
        objects.retain(|object| object.name >= first);
        Ok(objects)
    }

    /// Lists the subdirectories of a directory, which need not exist.
    fn list_dirs(&self, dir: &str) -> Result<Vec<String>, StoreError>;

    /// Creates an object atomically and durably, unless it exists. After an error, the object may
    /// exist anyway.
    fn put(&self, name: &str, bytes: Bytes) -> Result<PutOutcome, StoreError>;

    /// Reads an object. Fails if it is larger than `max_bytes`.
    fn get(&self, name: &str, max_bytes: u64) -> Result<Bytes, StoreError>;

    /// Returns the size of an object, or `None` if it does not exist.
    fn size(&self, name: &str) -> Result<Option<u64>, StoreError>;

    /// Reads a byte range of an object.
    fn get_range(&self, name: &str, start: u64, bytes: u64) -> Result<Bytes, StoreError>;

    /// Deletes an object, which need not exist.
    fn remove(&self, name: &str) -> Result<(), StoreError>;

    /// Returns the lock mode for new objects.
    fn lock_mode(&self) -> ObjectLockMode {
        ObjectLockMode::None
    }

    /// Returns whether the store supports conditional writes. If not, `put` checks for the object
    /// first, and concurrent writes go undetected.
    fn supports_conditional_put(&self) -> bool {
        true
    }

    /// Returns the root path if the store is a directory.
    fn directory(&self) -> Option<&Path> {
        None
    }

    /// Deletes abandoned partial writes below a directory.
    fn remove_unfinished(&self, _dir: &str) -> Result<(), StoreError> {
        Ok(())
    }

    /// Returns the store's time from its last response, and the local time of that response.
    fn clock(&self) -> Option<(Timestamp, Timestamp)> {
        None
    }

    /// Writes an object unconditionally. Only used to test what stolen credentials can do.
    fn overwrite(&self, name: &str, bytes: Bytes) -> Result<(), StoreError>;

    /// Permanently deletes one version of an object, optionally bypassing its lock. Returns `None`
    /// if the backend cannot address versions.
    fn remove_version(
        &self,
        _name: &str,
        _version: &str,
        _bypass_lock: bool,
    ) -> Option<Result<(), StoreError>> {
        None
    }

    /// Returns the version ID from the last response, if the store is versioned.
    fn last_version(&self) -> Option<String> {
        None
    }

    /// Returns the lifecycle expiration from the last response, if any.
    fn last_expiration(&self) -> Option<LifecycleExpiration> {
        None
    }

    /// Returns the name of the server software.
    fn server_software(&self) -> Option<String> {
        None
    }

    /// Writes an object, corrupting it in transit. Returns `None` if the backend cannot do that.
    fn put_corrupted(&self, _name: &str, _bytes: Bytes) -> Option<Result<PutOutcome, StoreError>> {
        None
    }

    /// Writes an object that is locked until a given time. Returns `None` if the backend has no
    /// locks.
    fn put_locked(
        &self,
        _name: &str,
        _bytes: Bytes,
        _until: Timestamp,
    ) -> Option<Result<LockedPutOutcome, StoreError>> {
        None
    }
}
