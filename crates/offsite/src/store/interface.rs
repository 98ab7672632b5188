//! What every store does.

use super::settings::Lock;
use bytes::Bytes;
use jiff::Timestamp;
use std::path::Path;
use text::shell::ShellCommand;

/// An object, as a list shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredObject {
    pub name: String,
    pub bytes: u64,
    /// When it was written, by the clock of the store.
    pub written_at: Option<Timestamp>,
    /// Whether it cannot be read before somebody has restored it.
    pub is_archived: bool,
}

/// Whether an object was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Put {
    Created,
    /// An object with this name exists, and was not changed.
    Exists,
}

/// An object that was written with a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Locked {
    /// Whether the store shows the lock.
    pub is_shown: bool,
    pub version: Option<String>,
}

/// When a rule of the bucket removes an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Expiration {
    pub at: Timestamp,
    /// Whether it is one of the rules that this program prints.
    pub is_printed: bool,
}

/// Why a store did not do what was asked.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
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
        "{store} denied the request to {what} {name}: {problem}; check the credentials and \
         their permissions"
    )]
    Refused {
        store: String,
        what: &'static str,
        name: String,
        problem: String,
    },
    #[error("cannot {what} {name} in {store}: {problem}")]
    Failed {
        store: String,
        what: &'static str,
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

/// No cluster has so many objects, if somebody prunes them.
pub(crate) const MAX_LISTED: usize = 2_000_000;

/// Where copies go. Names are relative to it.
pub trait Store: Sync {
    /// What people call it, without secrets.
    fn name(&self) -> String;

    /// All objects below a directory. It need not exist.
    ///
    /// # Errors
    /// The store did not answer, or refused.
    fn list(&self, dir: &str) -> Result<Vec<StoredObject>, StoreError>;

    /// The same without what comes before a name in this directory. Names of copies begin with the time until when they stay, so this leaves out what
    /// nobody has removed in years.
    ///
    /// # Errors
    /// The store did not answer, or refused.
    fn list_from(&self, dir: &str, first: &str) -> Result<Vec<StoredObject>, StoreError> {
        let first = format!("{dir}/{first}");
        let mut found = self.list(dir)?;
        found.retain(|found| found.name >= first);
        Ok(found)
    }

    /// The names of the directories in a directory. It need not exist.
    ///
    /// # Errors
    /// The store did not answer, or refused.
    fn dirs(&self, dir: &str) -> Result<Vec<String>, StoreError>;

    /// Writes an object that does not exist yet. It is durable, and nobody ever sees a part of it.
    ///
    /// # Errors
    /// The store did not answer, or refused. The object may exist then.
    fn put(&self, name: &str, bytes: Bytes) -> Result<Put, StoreError>;

    /// Reads an object of at most `max_bytes`.
    ///
    /// # Errors
    /// The object is missing or too large, or the store did not answer, or refused.
    fn get(&self, name: &str, max_bytes: u64) -> Result<Bytes, StoreError>;

    /// The size of an object. `None` if it does not exist.
    ///
    /// # Errors
    /// The store did not answer, or refused.
    fn size(&self, name: &str) -> Result<Option<u64>, StoreError>;

    /// Reads a part of an object.
    ///
    /// # Errors
    /// The object is missing or shorter, or the store did not answer, or refused.
    fn get_part(&self, name: &str, start: u64, bytes: u64) -> Result<Bytes, StoreError>;

    /// Removes an object. It need not exist.
    ///
    /// # Errors
    /// The store did not answer, or refused.
    fn remove(&self, name: &str) -> Result<(), StoreError>;

    /// How it protects new objects.
    fn lock(&self) -> Lock {
        Lock::None
    }

    /// Whether it refuses to overwrite an object. Some stores do not know how: then a write looks first, and two at the same time are not noticed.
    fn refuses_to_overwrite(&self) -> bool {
        true
    }

    /// The directory, if it is one.
    fn directory(&self) -> Option<&Path> {
        None
    }

    /// Removes what writes that were killed have left below a directory, if that is in nobody's way any more.
    ///
    /// # Errors
    /// The store did not answer, or refused.
    fn remove_unfinished(&self, _dir: &str) -> Result<(), StoreError> {
        Ok(())
    }

    /// The time of the store, as its last answer said it, and when that was.
    fn clock(&self) -> Option<(Timestamp, Timestamp)> {
        None
    }

    /// Writes an object, also where one exists. Copies never need it: it shows what stolen credentials can do.
    ///
    /// # Errors
    /// The store did not answer, or refused.
    fn overwrite(&self, name: &str, bytes: Bytes) -> Result<(), StoreError>;

    /// Removes one version of an object for ever. `overrules` its lock, if the credentials can. `None` if there is no way to name a version.
    fn remove_version(
        &self,
        _name: &str,
        _version: &str,
        _overrules: bool,
    ) -> Option<Result<(), StoreError>> {
        None
    }

    /// The version that the last answer was about, if the store keeps older ones.
    fn last_version(&self) -> Option<String> {
        None
    }

    /// When a rule of the store removes the object that the last answer was about, if it says so.
    fn last_expiration(&self) -> Option<Expiration> {
        None
    }

    /// What the store calls its own program.
    fn software(&self) -> Option<String> {
        None
    }

    /// Writes an object, some bytes of which change on the way. `None` if there is no way.
    fn put_damaged(&self, _name: &str, _bytes: Bytes) -> Option<Result<Put, StoreError>> {
        None
    }

    /// Writes an object that cannot be removed before a time. `None` if the store has no locks.
    fn put_locked(
        &self,
        _name: &str,
        _bytes: Bytes,
        _until: Timestamp,
    ) -> Option<Result<Locked, StoreError>> {
        None
    }
}
