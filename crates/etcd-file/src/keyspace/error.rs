//! Defines the errors from reading a keyspace.

use super::key_state::MAX_KEY_BYTES;
use crate::Failure;
use crate::bolt::{CursorError, OpenError, RewriteError};
use crate::mvcc::{RecordsError, Revision};
use crate::new_cluster::FactsError;
use crate::raft::{TailProblem, WalError};

/// An error reading a database's keys.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeyspaceError {
    /// The file is not a database.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A record can't be read.
    #[error(transparent)]
    Records(#[from] RecordsError),
    /// A small bucket can't be read.
    #[error(transparent)]
    Facts(#[from] FactsError),
    /// The WAL can't be read.
    #[error(transparent)]
    Log(#[from] WalError),
    /// A key is too long to compare.
    #[error(
        "the key at revision {revision} is too long to compare: {found_bytes} bytes, limit \
         {MAX_KEY_BYTES}"
    )]
    LongKey {
        /// The revision of the record.
        revision: Revision,
        /// Length of the key, in bytes.
        found_bytes: u64,
    },
    /// The WAL does not continue the database.
    #[error(transparent)]
    Tail(#[from] TailProblem),
    /// More entries, or more changed keys, than fit in the memory budget.
    #[error("the WAL is too far ahead of the database to replay: more than {limit} {what}")]
    TooMuch {
        /// The quantity that exceeded the limit.
        what: &'static str,
        /// The limit.
        limit: usize,
    },
}

impl KeyspaceError {
    /// Extracts an I/O error or cancellation, or returns any other error unchanged as `Err`.
    pub fn failure(self) -> Result<Failure, Self> {
        match self {
            KeyspaceError::Records(RecordsError::Cursor(CursorError::Failed(failure)))
            | KeyspaceError::Open(OpenError::Failed(failure)) => Ok(failure),
            error => Err(error),
        }
    }
}

impl From<CursorError> for KeyspaceError {
    fn from(error: CursorError) -> Self {
        KeyspaceError::Records(error.into())
    }
}

impl From<Failure> for KeyspaceError {
    fn from(failure: Failure) -> Self {
        CursorError::Failed(failure).into()
    }
}

impl From<RewriteError> for KeyspaceError {
    fn from(error: RewriteError) -> Self {
        KeyspaceError::Facts(error.into())
    }
}
