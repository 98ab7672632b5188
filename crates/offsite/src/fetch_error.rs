//! Why a copy cannot be brought back.

use crate::format::ManifestError;
use crate::sealed::OpenError;
use crate::store::StoreError;
use crate::stored::Loss;
use backup_plan::record::RecordError;
use backup_store::transfer::TransferError;
use std::io;
use std::path::PathBuf;

/// Why a copy cannot be brought back.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FetchError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("{0}; the store gives other objects, so take another copy")]
    Unreadable(StoreError),
    #[error("cannot read {name}: {source}")]
    Open { name: String, source: OpenError },
    #[error("cannot use {name}: {source}")]
    Manifest { name: String, source: ManifestError },
    #[error("the record in {name} is not valid: {source}")]
    Record { name: String, source: RecordError },
    #[error(
        "{name} was signed by {found}, expected {expected}: another node or another person has written it. `--node` chooses the copies of one node"
    )]
    Signer {
        name: String,
        found: String,
        expected: String,
    },
    #[error(
        "{one} and {other} are servers of their own, with different data: choose one with --node, or with its name after the place, such as s3://BUCKET/PREFIX#{one}"
    )]
    Servers { one: String, other: String },
    #[error("{name} cannot come back: {pack} {loss}; take another copy")]
    Lost {
        name: String,
        pack: String,
        loss: Loss,
    },
    #[error("{name} is damaged: its SHA-256 is {found}, expected {expected}; take another copy. {}", heals(*.is_marked))]
    Pack {
        name: String,
        found: String,
        expected: String,
        /// Whether the node learns it.
        is_marked: bool,
    },
    #[error(
        "{file} is not as it was copied: its hash is {found}, expected {expected}; take another copy"
    )]
    Content {
        file: String,
        found: String,
        expected: String,
    },
    #[error("{name} lists {file:?}, which cannot be a file of a backup")]
    File { name: String, file: String },
    #[error("cannot write {path}: {source}")]
    Write { path: PathBuf, source: io::Error },
    #[error(
        "{place} already exists, with this backup: if `verify` finds damage there, move it away, and fetch it again"
    )]
    Brought { place: PathBuf },
    #[error(transparent)]
    Transfer(#[from] TransferError),
    #[error("interrupted")]
    Stopped,
}

fn heals(is_marked: bool) -> &'static str {
    match is_marked {
        true => "The next copy of its node sends this data again",
        false => "Remove this object: then the next copy of its node sends the data again",
    }
}

impl FetchError {
    /// Whether the store has lost or damaged a part of this copy.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        let is_damaged = |source: &OpenError| matches!(source, OpenError::Damaged(_));
        match self {
            FetchError::Open { source, .. } => is_damaged(source),
            error => error.is_of_this_copy(),
        }
    }

    /// Whether another private key is needed.
    #[must_use]
    pub fn needs_other_key(&self) -> bool {
        let source = match self {
            FetchError::Open { source, .. } => source,
            _ => return false,
        };
        matches!(source, OpenError::OtherKey)
    }

    /// Whether another copy of the same backup may still come back.
    #[must_use]
    pub fn is_of_this_copy(&self) -> bool {
        matches!(
            self,
            FetchError::Lost { .. }
                | FetchError::Unreadable(_)
                | FetchError::Pack { .. }
                | FetchError::Content { .. }
                | FetchError::Manifest { .. }
                | FetchError::Open { .. }
                | FetchError::Store(StoreError::Missing { .. } | StoreError::Archived { .. })
        )
    }
}
