//! Why a restore, a stand-down or a join did not go on.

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

/// This platform restores etcd itself.
#[derive(Debug)]
pub struct HasOwnTools {
    /// The commands of its tools, for this node.
    pub text: String,
    /// Whether etcd of this node has a quorum, so that nothing has to be done.
    pub has_quorum: bool,
}

/// Why a person did not confirm, or could not be asked.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NotConfirmed(pub String);

/// Why a restore, a stand-down or a join did not go on.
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

/// An error with this text. It says what is in the way, and what to do about it.
macro_rules! problem {
    ($($text:tt)*) => {
        $crate::error::RecoveryError::InTheWay(format!($($text)*))
    };
}

/// Returns such an error.
macro_rules! bail {
    ($($text:tt)*) => {
        return Err($crate::error::problem!($($text)*).into())
    };
}

pub(crate) use {bail, problem};

/// What was attempted, before its error.
pub fn failed<E: Into<RecoveryError>>(what: impl Into<String>) -> impl FnOnce(E) -> RecoveryError {
    let what = what.into();
    |error| RecoveryError::Failed {
        what,
        source: Box::new(error.into()),
    }
}
