//! Defines the errors of restoring, fencing and rejoining a node.

use crate::control_plane::NodeError;
use disk::DiskHangs;
use disk::regular_file::OpenError;
use etcd_client::MemberError;
use platform::PlatformError;
use repository::directory::RepositoryError;
use restore::new_cluster::initial_cluster::ClusterProblem;
use restore::new_cluster::token::NotARestoreId;
use restore::{ChoiceError, RestoreError, WriteError};
use std::io;

/// Indicates that the platform has its own tools for restoring etcd.
#[derive(Debug)]
pub struct HasOwnTools {
    /// Instructions for using those tools on this node.
    pub text: String,
    /// Whether this node's etcd has quorum, so that no action is needed.
    pub has_quorum: bool,
}

/// The user declined, or could not be asked.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NotConfirmed(pub String);

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    #[error("{}", .0.text)]
    HasOwnTools(HasOwnTools),
    #[error("{0}")]
    InTheWay(String),
    #[error("{what}: {source}")]
    Failed {
        what: String,
        source: Box<RecoveryError>,
    },
    #[error(transparent)]
    NotConfirmed(#[from] NotConfirmed),
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Member(#[from] MemberError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error(transparent)]
    Choice(#[from] ChoiceError),
    #[error(transparent)]
    Platform(#[from] PlatformError),
    #[error(transparent)]
    Changes(#[from] WriteError),
    #[error(transparent)]
    Cluster(#[from] ClusterProblem),
    #[error(transparent)]
    RestoreId(#[from] NotARestoreId),
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Disk(#[from] DiskHangs),
    #[error(transparent)]
    Io(#[from] io::Error),
}

pub(crate) type Result<T, E = RecoveryError> = std::result::Result<T, E>;

/// Formats an error that describes an obstacle and how to resolve it.
macro_rules! problem {
    ($($text:tt)*) => {
        $crate::error::RecoveryError::InTheWay(format!($($text)*))
    };
}

/// Returns early with a `problem!` error.
macro_rules! bail {
    ($($text:tt)*) => {
        return Err($crate::error::problem!($($text)*).into())
    };
}

pub(crate) use {bail, problem};

/// Returns a `map_err` function that prefixes the error with `what`.
pub fn failed<E: Into<RecoveryError>>(what: impl Into<String>) -> impl FnOnce(E) -> RecoveryError {
    let what = what.into();
    |error| RecoveryError::Failed {
        what,
        source: Box::new(error.into()),
    }
}
