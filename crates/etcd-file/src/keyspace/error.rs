//! Defines the errors from reading a keyspace.

use super::key_state::MAX_KEY_BYTES;
use crate::FileAccessError;
use crate::bolt::{BoltOpenError, CursorError, RewriteError};
use crate::mvcc::{KeyBucketError, Revision};
use crate::new_cluster::DatabaseInfoError;
use crate::raft::{WalError, WalTailProblem};

#[derive(Debug, thiserror::Error)]
pub enum KeyspaceError {
    #[error(transparent)]
    Open(#[from] BoltOpenError),
    #[error(transparent)]
    Records(#[from] KeyBucketError),
    #[error(transparent)]
    DatabaseInfo(#[from] DatabaseInfoError),
    #[error(transparent)]
    Log(#[from] WalError),
    #[error(
        "the key at revision {revision} is too long to compare: {found_bytes} bytes, limit \
         {MAX_KEY_BYTES}"
    )]
    LongKey {
        revision: Revision,
        found_bytes: u64,
    },
    /// The WAL does not continue the database.
    #[error(transparent)]
    Tail(#[from] WalTailProblem),
    /// More entries, or more changed keys, than fit in the memory budget.
    #[error("the WAL is too far ahead of the database to replay: more than {limit} {what}")]
    LimitExceeded { what: &'static str, limit: usize },
}

impl KeyspaceError {
    /// Extracts an I/O error or cancellation, or returns any other error unchanged as `Err`.
    pub fn failure(self) -> Result<FileAccessError, Self> {
        match self {
            KeyspaceError::Records(KeyBucketError::Cursor(CursorError::Failed(failure)))
            | KeyspaceError::Open(BoltOpenError::Failed(failure)) => Ok(failure),
            error => Err(error),
        }
    }
}

impl From<CursorError> for KeyspaceError {
    fn from(error: CursorError) -> Self {
        KeyspaceError::Records(error.into())
    }
}

impl From<FileAccessError> for KeyspaceError {
    fn from(failure: FileAccessError) -> Self {
        CursorError::Failed(failure).into()
    }
}

impl From<RewriteError> for KeyspaceError {
    fn from(error: RewriteError) -> Self {
        KeyspaceError::DatabaseInfo(error.into())
    }
}
