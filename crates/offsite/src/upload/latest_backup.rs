//! Uploads a node's newest verified backup, using the state and signing key stored with its
//! backups.

use crate::encryption::Recipients;
use crate::format::{Keep, Key};
use crate::key_marker;
use crate::mount_check::is_on_node;
use crate::signing::Signer;
use crate::store::{Store, StoreError, StoreUrl};
use crate::upload::backup::{Copied, Settings, copy, last_in};
use crate::upload::health::Health;
use crate::upload::previous_cluster;
use crate::upload_error::CopyError;
use crate::upload_state::LastCopy;
use disk::progress::Monitor;
use jiff::Timestamp;
use policy::retention::rules::last_of_former_lives;
use repository::directory::{Backup, Entry, Repository, RepositoryError, describe_imported};
use repository::logbook::file::Logbook;
use repository::transfer::{TransferError, chosen};
use std::io;
use std::path::{Path, PathBuf};

/// The subdirectory of the backup directory that holds the upload state.
const STATES: &str = ".offsite";
/// How many older backups are tried if the newest one is corrupt.
const MOST_OLDER: usize = 3;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NewestError {
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error(transparent)]
    Backup(#[from] TransferError),
    #[error("cannot load this node's off-site signing key: {0}")]
    Signer(io::Error),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Copy(#[from] CopyError),
}

/// Uploads the backups of one node.
pub struct NodeCopies<'n> {
    pub backup_path: &'n Path,
    pub recipients: Option<&'n Recipients>,
    pub keep: Keep,
}

/// The result of a node's upload.
pub struct Signed {
    pub copied: Copied,
    /// The node's public signing key, in hex.
    pub signer: String,
    /// When a user last verified that this cluster's backups can be decrypted.
    pub decrypted_at: Option<Timestamp>,
    /// Reasons why the destination protects less than the user may expect.
    pub warnings: Vec<String>,
}

/// The final backups of previous incarnations that were not yet uploaded, with their results. A
/// corrupt one is replaced by an earlier backup.
pub type FormerCopies = Vec<(String, Result<Copied, CopyError>)>;

impl NodeCopies<'_> {
    fn states(&self) -> PathBuf {
        self.backup_path.join(STATES)
    }

    fn settings<'s>(&'s self, signer: &'s Signer, logbook: &[u8]) -> Settings<'s> {
        Settings {
            recipients: self.recipients,
            keep: self.keep,
            signer,
            logbook: String::from_utf8_lossy(logbook).into_owned(),
            only_if_lost: false,
        }
    }

    /// Uploads the newest verified backup that this node took. An imported backup may belong to
    /// another cluster, whose data must not reach this destination.
    pub fn copy(&self, store: &dyn Store, monitor: &dyn Monitor) -> Result<Signed, NewestError> {
        self.copy_if(false, store, monitor)
    }

    /// Checks the store, and uploads the newest verified backup only if part of the last upload is
    /// lost.
    pub fn check(&self, store: &dyn Store, monitor: &dyn Monitor) -> Result<Signed, NewestError> {
        self.copy_if(true, store, monitor)
    }

    fn copy_if(
        &self,
        only_if_lost: bool,
        store: &dyn Store,
        monitor: &dyn Monitor,
    ) -> Result<Signed, NewestError> {
        let repository = Repository::open_own(self.backup_path)?;
        let newest = chosen(&repository, None)?;
        let states = self.states();
        Repository::create(&states)?;
        let signer = Signer::of_node(&states).map_err(NewestError::Signer)?;
        // The logbook is optional.
        let logbook = Logbook::of(&repository).read().unwrap_or_default();
        let settings = Settings {
            only_if_lost,
            ..self.settings(&signer, &logbook)
        };
        let copy = |backup: &Backup| {
            let now = Timestamp::now();
            copy(backup, store, &states, &settings, now, monitor)
        };
        let copied = copy(&newest).map_err(|error| {
            let CopyError::Backup { name, problem } = error else {
                return error;
            };
            // Fall back to an older backup, because there will be no newer one if etcd is lost.
            // Still fail: a disk that corrupts backups needs attention.
            let older = self.older(&repository, &newest, store);
            let copied = older.iter().map(copy).find(|copied| {
                let is_damaged = matches!(copied, Err(CopyError::Backup { .. }));
                !is_damaged
            });
            let instead = match copied {
                Some(Ok(copied)) => format!("; uploaded {} instead", copied.copy.backup),
                _ => String::new(),
            };
            let problem = problem + &instead;
            CopyError::Backup { name, problem }
        })?;
        let key = Key::parse_short(&copied.copy.manifest);
        let decrypted_at = key.and_then(|key| {
            // The upload succeeded, so a failure here only leaves the time unknown.
            let proven = key_marker::last(store, key.holder.cluster).ok().flatten();
            proven.filter(|at| copied.key_since.is_none_or(|since| *at >= since))
        });
        let mut warnings = self.warnings(store);
        let imported = describe_imported(&repository.entries().unwrap_or_default());
        warnings.extend(imported.map(|imported| {
            format!("skipped backups that were not taken by this node: {imported}")
        }));
        warnings.extend(copied.health.other_server.as_ref().map(|newest| {
            format!(
                "another server is uploading to {} with the same node name and cluster ID. Its \
                 most recent backup is {newest}. If that server belongs to a different cluster, \
                 give each cluster its own destination to avoid restoring the wrong cluster's \
                 data",
                store.name()
            )
        }));
        Ok(Signed {
            copied,
            signer: signer.public(),
            decrypted_at,
            warnings,
        })
    }

    /// Returns the fallback backups that are newer than the last upload, newest first.
    fn older(&self, repository: &Repository, newest: &Backup, store: &dyn Store) -> Vec<Backup> {
        let last = last_in(&self.states(), &store.name()).map(|(last, _)| last.backup);
        let mut older = before(newest, &repository.local_entries().unwrap_or_default());
        older.retain(|backup| last.as_deref().is_none_or(|last| backup.name() > last));
        older
    }

    fn warnings(&self, store: &dyn Store) -> Vec<String> {
        let mut warnings = Vec::new();
        if is_on_node(store, self.backup_path) {
            warnings.push(format!(
                "{} is on this node's own disk, so the backups would be lost with the node. \
                 If you meant to use another disk or a network share, check that it is \
                 mounted",
                store.name()
            ));
        }
        if !store.refuses_to_overwrite() {
            warnings.push(format!(
                "{} does not support conditional writes (If-None-Match), so backups can be \
                 overwritten. Use a versioned bucket so that you can recover overwritten backups",
                store.name()
            ));
        }
        warnings
    }

    /// Uploads the final backup of each previous incarnation on this node, once, to be retained for
    /// 13 months. The successor cluster lets its other off-site backups expire.
    pub fn copy_former(
        &self,
        store: &dyn Store,
        monitor: &dyn Monitor,
    ) -> Result<FormerCopies, NewestError> {
        let repository = Repository::open_own(self.backup_path)?;
        let entries = repository.local_entries()?;
        let candidates = repository.candidates(&entries, &|| {
            let _ = monitor.advance(0);
        });
        let last = last_of_former_lives(&candidates);
        let backups = last.iter().filter_map(|name| {
            let mut entries = entries.iter();
            entries.find(|entry| entry.name == *name)?.backup()
        });
        let states = self.states();
        let signer = Signer::of_node(&states).map_err(NewestError::Signer)?;
        let settings = self.settings(&signer, &[]);
        let mut done = Vec::new();
        for last in backups {
            // Without a recorded incarnation, older backups may belong to another previous cluster.
            let before = last.record.life.as_ref().map(|_| before(last, &entries));
            let before = before.unwrap_or_default();
            let copied =
                previous_cluster::copy((last, &before), store, &states, &settings, monitor);
            // The next call resumes this upload. Starting another one would overwrite its state.
            let goes_on = matches!(copied, Err(CopyError::Store(_) | CopyError::Stopped));
            if let Some(copied) = copied.transpose() {
                done.push((last.name().into(), copied));
            }
            if goes_on {
                break;
            }
        }
        Ok(done)
    }

    /// Returns the last upload to a destination, its manifest key and the health of all uploads,
    /// according to the local state.
    #[must_use]
    pub fn last(&self, place: &StoreUrl) -> Option<(LastCopy, Key, Health)> {
        let (last, health) = last_in(&self.states(), &place.to_string())?;
        let key = Key::parse_short(&last.manifest)?;
        Some((last, key, health))
    }
}

/// Returns earlier verified backups of the same incarnation, newest first, as fallbacks for `own`.
fn before(own: &Backup, entries: &[Entry]) -> Vec<Backup> {
    let of = |backup: &Backup| {
        let record = &backup.record;
        let cluster = record.member.cluster_id.clone();
        (record.node.clone(), cluster, record.life.clone())
    };
    let proven = entries.iter().filter(|entry| {
        let candidate = entry.candidate();
        candidate.is_some_and(|one| one.verified && one.name != own.name())
    });
    let others = proven.filter_map(Entry::backup);
    let others = others.filter(|backup| of(backup) == of(own));
    let others = others.filter(|backup| backup.record.sequence < own.record.sequence);
    others.take(MOST_OLDER).cloned().collect()
}
