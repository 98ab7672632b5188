//! Defines the errors of a download.

use crate::encryption::OffsiteDecodeError;
use crate::format::{ManifestError, ObjectLossKind};
use crate::store::StoreError;
use change_log::TimestampedRevision;
use policy::metadata::MetadataError;
use repository::transfer::TransferError;
use std::io;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("{0}. The destination itself is reachable; try another backup")]
    Unreadable(StoreError),
    #[error("cannot read {name}: {source}")]
    Open {
        name: String,
        source: OffsiteDecodeError,
    },
    #[error("cannot use {name}: {source}")]
    Manifest { name: String, source: ManifestError },
    #[error("cannot use {name}: {problem}")]
    Changes { name: String, problem: String },
    #[error("invalid backup metadata in {name}: {source}")]
    Metadata { name: String, source: MetadataError },
    #[error(
        "unexpected signing key for {name}: expected {expected}, found {found}. The backup may \
         belong to another node or be forged. Check the --signer value, or select the correct \
         node with --node"
    )]
    Signer {
        name: String,
        found: String,
        expected: String,
    },
    #[error(
        "cannot determine the latest backup: {name}.needs does not match the signed manifest, so \
         it was modified after the upload. Select a backup by name, and check who has write access \
         to the destination"
    )]
    Label { name: String },
    #[error("{name} is not restorable: {pack} {loss}; use another backup")]
    Lost {
        name: String,
        pack: String,
        loss: ObjectLossKind,
    },
    #[error("{name} is corrupt: expected SHA-256 {expected}, found {found}. Use another backup. {}", repair_hint(*.is_marked))]
    Pack {
        name: String,
        found: String,
        expected: String,
        /// Whether a corruption marker was written, which the node will see.
        is_marked: bool,
    },
    #[error(
        "{file} does not match what was uploaded: expected hash {expected}, found {found}. \
         Use another backup"
    )]
    Content {
        file: String,
        found: String,
        expected: String,
    },
    #[error("{name} lists {file:?}, which is not a valid backup file name")]
    File { name: String, file: String },
    #[error("cannot write {path}: {source}")]
    Write { path: PathBuf, source: io::Error },
    #[error(
        "this backup has already been downloaded to {path}. If `etcd-lifeboat verify` reports \
         it as corrupt, move that directory out of the way and download the backup again"
    )]
    AlreadyDownloaded { path: PathBuf },
    #[error(transparent)]
    Transfer(#[from] TransferError),
    #[error(transparent)]
    Restore(Box<restore::RestoreError>),
    #[error(transparent)]
    Gap(#[from] ChangeGap),
    #[error("interrupted")]
    Interrupted,
}

/// The changes that lead to the requested point are not all available.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error(
    "the off-site changes have a gap. This backup can be rolled forward only to {:.0} (revision {}), \
     but the cluster reached revision {} at {:.0}",
    .last.at, .last.revision, .beyond.revision, .beyond.at
)]
pub struct ChangeGap {
    pub last: TimestampedRevision,
    pub beyond: TimestampedRevision,
}

fn repair_hint(is_marked: bool) -> &'static str {
    if is_marked {
        "The node will resend the affected data with its next upload"
    } else {
        "Delete the corrupt object so that new backups do not reuse it. The node will then \
         resend the data with its next upload"
    }
}

/// Fails unless a downloaded file has the expected hash.
pub(crate) fn check_hash(file: &str, found: &str, expected: &str) -> Result<(), FetchError> {
    if found == expected {
        return Ok(());
    }
    Err(FetchError::Content {
        file: file.into(),
        found: found.into(),
        expected: expected.into(),
    })
}

impl FetchError {
    /// Returns whether a part of this backup is missing or corrupt in the store.
    pub fn is_lost(&self) -> bool {
        match self {
            FetchError::Open { source, .. } => matches!(source, OffsiteDecodeError::Damaged(_)),
            error => error.is_backup_specific(),
        }
    }

    pub fn needs_other_key(&self) -> bool {
        matches!(self, FetchError::Open { source, .. } if matches!(source, OffsiteDecodeError::OtherKey))
    }

    /// Returns whether the error is specific to this upload, so that another one may be restorable.
    pub fn is_backup_specific(&self) -> bool {
        matches!(
            self,
            FetchError::Lost { .. }
                | FetchError::Unreadable(_)
                | FetchError::Pack { .. }
                | FetchError::Content { .. }
                | FetchError::Manifest { .. }
                | FetchError::Changes { .. }
                | FetchError::Open { .. }
                | FetchError::Store(StoreError::Missing { .. } | StoreError::Archived { .. })
        )
    }
}
