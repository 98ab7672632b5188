//! Uploads a node's newest verified backup, using the state and signing key stored with its
//! backups, and records the result in the logbook.

use crate::decryption_test_record;
use crate::encryption::AgeRecipients;
use crate::format::{OffsiteObjectKey, OffsiteRetention};
use crate::mount_check::is_on_node;
use crate::signing::ManifestSigner;
use crate::store::{Store, StoreError, StoreUrl};
use crate::upload::backup::{UploadOutcome, UploadSettings, state_dir, upload_backup};
use crate::upload::health::OffsiteHealth;
use crate::upload::previous_cluster_backup;
use crate::upload_error::UploadError;
use crate::upload_state::{LastUpload, UploadState};
use disk::progress::ProgressMonitor;
use jiff::Timestamp;
use policy::retention::rules::last_of_previous_incarnations;
use repository::change_log::ChangeLog;
use repository::directory::{
    Repository, RepositoryEntry, RepositoryError, StoredBackup, describe_imported,
};
use repository::logbook::LogbookEvent;
use repository::logbook::event::{UploadEvent, UploadFailureEvent, truncate_problem};
use repository::logbook::file::{Logbook, record_event};
use repository::transfer::{TransferError, select_backup};
use std::io;
use std::path::{Path, PathBuf};

/// The subdirectory of the backup directory that holds the upload state.
pub(crate) const STATE_DIR: &str = ".offsite";
/// How many older backups are tried if the newest one is corrupt.
const MAX_FALLBACK_BACKUPS: usize = 3;

#[derive(Debug, thiserror::Error)]
pub enum NodeUploadError {
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error(transparent)]
    Backup(#[from] TransferError),
    #[error("cannot load this node's off-site signing key: {0}")]
    Signer(io::Error),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Copy(#[from] UploadError),
}

/// Uploads the backups of one node.
pub struct NodeUploader<'n> {
    pub backup_path: &'n Path,
    pub recipients: Option<&'n AgeRecipients>,
    pub keep: OffsiteRetention,
}

/// The result of a node's upload.
pub struct NodeUploadReport {
    pub outcome: UploadOutcome,
    /// The node's public signing key, in hex.
    pub signer: String,
    /// When a user last verified that this cluster's backups can be decrypted.
    pub decrypted_at: Option<Timestamp>,
    /// Reasons why the destination protects less than the user may expect.
    pub warnings: Vec<String>,
}

/// The final backups of previous incarnations that were not yet uploaded, with their results. A
/// corrupt one is replaced by an earlier backup.
pub type PreviousClusterUploads = Vec<(String, Result<UploadOutcome, UploadError>)>;

impl NodeUploader<'_> {
    fn state_root(&self) -> PathBuf {
        self.backup_path.join(STATE_DIR)
    }

    fn settings<'s>(&'s self, signer: &'s ManifestSigner, logbook: &[u8]) -> UploadSettings<'s> {
        UploadSettings {
            recipients: self.recipients,
            keep: self.keep,
            signer,
            logbook: String::from_utf8_lossy(logbook).into_owned(),
            withdrawn: Vec::new(),
            only_if_lost: false,
        }
    }

    /// Uploads the newest verified backup that this node took. An imported backup may belong to
    /// another cluster, whose data must not reach this destination.
    pub fn upload_latest(
        &self,
        store: &dyn Store,
        monitor: &dyn ProgressMonitor,
    ) -> Result<NodeUploadReport, NodeUploadError> {
        self.upload_if_needed(false, store, monitor)
    }

    /// Checks the store, and uploads the newest verified backup only if part of the last upload is
    /// lost.
    pub fn check_and_repair(
        &self,
        store: &dyn Store,
        monitor: &dyn ProgressMonitor,
    ) -> Result<NodeUploadReport, NodeUploadError> {
        self.upload_if_needed(true, store, monitor)
    }

    fn upload_if_needed(
        &self,
        only_if_lost: bool,
        store: &dyn Store,
        monitor: &dyn ProgressMonitor,
    ) -> Result<NodeUploadReport, NodeUploadError> {
        let repository = Repository::open_as_owner(self.backup_path)?;
        let newest = select_backup(&repository, None)?;
        let state_root = self.state_root();
        Repository::create(&state_root)?;
        let signer =
            ManifestSigner::load_or_create(&state_root).map_err(NodeUploadError::Signer)?;
        // The logbook is optional.
        let logbook = Logbook::for_repository(&repository)
            .read()
            .unwrap_or_default();
        let settings = UploadSettings {
            only_if_lost,
            withdrawn: ChangeLog::for_repository(&repository).withdrawn_changes(),
            ..self.settings(&signer, &logbook)
        };
        let upload = |backup: &StoredBackup| {
            let now = Timestamp::now();
            upload_backup(backup, store, &state_root, &settings, now, monitor)
        };
        let outcome = upload(&newest).map_err(|error| {
            let UploadError::Backup { name, problem } = error else {
                return error;
            };
            // Fall back to an older backup, because there will be no newer one if etcd is lost.
            // Still fail: a disk that corrupts backups needs attention.
            let older = self.pending_fallbacks(&repository, &newest, store);
            let outcome = older
                .iter()
                .map(upload)
                .find(|outcome| !matches!(outcome, Err(UploadError::Backup { .. })));
            let instead = match outcome {
                Some(Ok(outcome)) => format!("; uploaded {} instead", outcome.copy.backup),
                _ => String::new(),
            };
            let problem = problem + &instead;
            UploadError::Backup { name, problem }
        })?;
        let key = OffsiteObjectKey::parse_relative(&outcome.copy.manifest);
        let decrypted_at = key.and_then(|key| {
            // The upload succeeded, so a failure here only leaves the time unknown.
            let tested_at = decryption_test_record::last_decrypted_at(store, key.lineage.cluster)
                .ok()
                .flatten();
            tested_at.filter(|at| outcome.key_since.is_none_or(|since| *at >= since))
        });
        let mut warnings = self.warnings(store);
        let imported = describe_imported(&repository.entries().unwrap_or_default());
        warnings.extend(imported.map(|imported| {
            format!("skipped backups that were not taken by this node: {imported}")
        }));
        warnings.extend(outcome.health.other_server.as_ref().map(|newest| {
            format!(
                "another server is uploading to {} with the same node name and cluster ID. Its \
                 most recent backup is {newest}. If that server belongs to a different cluster, \
                 give each cluster its own destination to avoid restoring the wrong cluster's \
                 data",
                store.name()
            )
        }));
        Ok(NodeUploadReport {
            outcome,
            signer: signer.public_key_hex(),
            decrypted_at,
            warnings,
        })
    }

    /// Returns the fallback backups that are newer than the last upload, newest first.
    fn pending_fallbacks(
        &self,
        repository: &Repository,
        newest: &StoredBackup,
        store: &dyn Store,
    ) -> Vec<StoredBackup> {
        let state = UploadState::read(&state_dir(&self.state_root(), &store.name()));
        let last = state.and_then(|state| Some(state.last?.backup));
        let mut older = fallback_backups(newest, &repository.local_entries().unwrap_or_default());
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
        if !store.supports_conditional_put() {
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
    pub fn upload_final_backups(
        &self,
        store: &dyn Store,
        monitor: &dyn ProgressMonitor,
    ) -> Result<PreviousClusterUploads, NodeUploadError> {
        let repository = Repository::open_as_owner(self.backup_path)?;
        let entries = repository.local_entries()?;
        let candidates = repository.candidates(&entries, &|| {
            let _ = monitor.advance(0);
        });
        let last = last_of_previous_incarnations(&candidates);
        let backups = last.iter().filter_map(|name| {
            let mut entries = entries.iter();
            entries.find(|entry| entry.name == *name)?.backup()
        });
        let state_root = self.state_root();
        let signer =
            ManifestSigner::load_or_create(&state_root).map_err(NodeUploadError::Signer)?;
        let settings = self.settings(&signer, &[]);
        let mut uploads = Vec::new();
        for last in backups {
            // Without a recorded incarnation, older backups may belong to another previous cluster.
            let fallbacks = match last.record.incarnation {
                Some(_) => fallback_backups(last, &entries),
                None => Vec::new(),
            };
            let outcome = previous_cluster_backup::upload_final_backup(
                (last, &fallbacks),
                store,
                &state_root,
                &settings,
                monitor,
            );
            // The next call resumes this upload. Starting another one would overwrite its state.
            let will_resume = matches!(outcome, Err(UploadError::Store(_) | UploadError::Stopped));
            if let Some(outcome) = outcome.transpose() {
                uploads.push((last.name().into(), outcome));
            }
            if will_resume {
                break;
            }
        }
        Ok(uploads)
    }

    /// Returns the last upload to a destination, its manifest key and the health of all uploads,
    /// according to the local state.
    #[must_use]
    pub fn last_upload(
        &self,
        url: &StoreUrl,
    ) -> Option<(LastUpload, OffsiteObjectKey, OffsiteHealth)> {
        let state = UploadState::read(&state_dir(&self.state_root(), &url.to_string()))?;
        let health = OffsiteHealth::from_state(&state);
        let last = state.last?;
        let key = OffsiteObjectKey::parse_relative(&last.manifest)?;
        Some((last, key, health))
    }
}

/// Returns earlier verified backups of the same incarnation, newest first, as fallbacks for `own`.
fn fallback_backups(own: &StoredBackup, entries: &[RepositoryEntry]) -> Vec<StoredBackup> {
    let identity = |backup: &StoredBackup| {
        let record = &backup.record;
        let cluster = record.member.cluster_id.clone();
        (record.node.clone(), cluster, record.incarnation.clone())
    };
    let verified = entries.iter().filter(|entry| {
        let candidate = entry.candidate();
        candidate.is_some_and(|other| other.verified && other.name != own.name())
    });
    let others = verified.filter_map(RepositoryEntry::backup);
    let others = others.filter(|backup| identity(backup) == identity(own));
    let others = others.filter(|backup| backup.record.sequence < own.record.sequence);
    others.take(MAX_FALLBACK_BACKUPS).cloned().collect()
}

/// Records an upload, unless the backup was already at the destination. Returns a warning if the
/// logbook cannot be written.
#[must_use]
pub fn log_upload(
    backup_path: &Path,
    url: &str,
    copied: Result<&NodeUploadReport, &str>,
) -> Option<String> {
    let url = truncate_problem(url);
    let event = match copied {
        Ok(report) if report.outcome.existed => return None,
        Ok(NodeUploadReport { outcome, .. }) => LogbookEvent::Copy(UploadEvent {
            backup: outcome.copy.backup.clone(),
            place: url,
            sent_bytes: outcome.sent_bytes,
        }),
        Err(problem) => LogbookEvent::CopyFailure(UploadFailureEvent {
            place: url,
            problem: truncate_problem(problem),
        }),
    };
    record_event(backup_path, event)
}
