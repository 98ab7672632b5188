//! Defines the errors of restoring, fencing and rejoining a node.

use crate::control_plane::ControlPlaneError;
use disk::DiskHangError;
use disk::regular_file::FileOpenError;
use etcd_client::MemberError;
use platform::{Platform, PlatformError};
use repository::directory::RepositoryError;
use restore::new_cluster::initial_cluster::InitialClusterError;
use restore::new_cluster::token::InvalidRestoreId;
use restore::{DiffWriteError, ResolveError, RestoreError};
use std::io;

/// Indicates that the platform has its own tools for restoring etcd.
#[derive(Debug)]
pub struct PlatformRestoreAdvice {
    pub text: String,
    pub platform: Platform,
    /// The revision that the steps in `text` restore, if they restore any data.
    pub revision: Option<i64>,
    /// Whether this node's etcd has quorum, so that no action is needed.
    pub has_quorum: bool,
    /// Whether the other members have quorum without this one.
    pub is_member_lost: bool,
    /// Whether the machine has no control plane, and the backup can provide one.
    pub is_new_machine: bool,
}

/// The user declined, or could not be asked.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NotConfirmed(pub String);

#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error("{}", .0.text)]
    PlatformManaged(PlatformRestoreAdvice),
    #[error(
        "a restore onto this new machine was interrupted. {}",
        Self::RESUME_OR_ROLL_BACK
    )]
    PartiallyInstalled(Box<crate::journal::Journal>),
    #[error(transparent)]
    Pki(#[from] host::pki::PkiError),
    #[error("{0}")]
    Blocked(String),
    #[error("{context}: {source}")]
    Failed {
        context: String,
        source: Box<RecoveryError>,
    },
    #[error(transparent)]
    NotConfirmed(#[from] NotConfirmed),
    #[error(transparent)]
    Node(#[from] ControlPlaneError),
    #[error(transparent)]
    Member(#[from] MemberError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error(transparent)]
    Resolve(#[from] ResolveError),
    #[error(transparent)]
    Platform(#[from] PlatformError),
    #[error(transparent)]
    Diff(#[from] DiffWriteError),
    #[error(transparent)]
    Cluster(#[from] InitialClusterError),
    #[error(transparent)]
    RestoreId(#[from] InvalidRestoreId),
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error(transparent)]
    Open(#[from] FileOpenError),
    #[error(transparent)]
    Disk(#[from] DiskHangError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl RecoveryError {
    pub(crate) const RESUME_OR_ROLL_BACK: &str = "To finish the restore, run `etcd-lifeboat \
         cluster-restore --resume`. To undo it, run `etcd-lifeboat cluster-restore --rollback`";
}

pub(crate) type Result<T, E = RecoveryError> = std::result::Result<T, E>;

/// Formats a [`RecoveryError::Blocked`].
#[macro_export]
macro_rules! problem {
    ($($text:tt)*) => {
        $crate::RecoveryError::Blocked(format!($($text)*))
    };
}

/// Returns early with a [`RecoveryError::Blocked`].
#[macro_export]
macro_rules! bail {
    ($($text:tt)*) => {
        return Err($crate::RecoveryError::Blocked(format!($($text)*)).into())
    };
}

pub(crate) use {bail, problem};

/// Returns a `map_err` function that prefixes the error with `context`.
pub fn error_context<E: Into<RecoveryError>>(
    context: impl Into<String>,
) -> impl FnOnce(E) -> RecoveryError {
    let context = context.into();
    |error| RecoveryError::Failed {
        context,
        source: Box::new(error.into()),
    }
}
