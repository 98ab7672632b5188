//! Defines the errors of queries that read local backups.

use crate::query::BEFORE_DELETION;
use crate::result_line::DID_NOT_EXIST;
use jiff::Timestamp;
use kubernetes_objects::ENCRYPTION_CONFIGURATION;
use repository::directory::RepositoryError;
use restore::RestoreError;
use state_view::StateViewError;
use std::io;
use std::path::PathBuf;

pub(crate) type Result<T, E = QueryError> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    #[error(transparent)]
    Past(Box<StateViewError>),
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error(transparent)]
    Backup(Box<RestoreError>),
    #[error(transparent)]
    Scratch(#[from] io::Error),
    #[error("cannot sort changes in a temporary file")]
    Sort(#[source] io::Error),
    #[error("cannot store usage totals in a temporary file")]
    Tally(#[source] io::Error),
    #[error("cannot read {}", .0.display())]
    ReadEncryptionConfig(PathBuf, #[source] io::Error),
    #[error("{} is not an {ENCRYPTION_CONFIGURATION}", .0.display())]
    InvalidEncryptionConfig(PathBuf),
    #[error("{0}")]
    InvalidSelector(kubernetes_objects::object_selection::InvalidResourceArgs),
    #[error("{0}")]
    UnknownUpgrade(upgrade_check::KubernetesVersionError),
    #[error(
        "cannot search this backup or snapshot for another point in time, because no \
         change log continues it. Omit --from to use the node's change log"
    )]
    TimeInSnapshot,
    #[error(
        "cannot show changes with --from: this backup or snapshot has only one point in time. \
         Omit --from to use the change log"
    )]
    ChangesInSnapshot,
    #[error(
        "the change log is empty; recording starts when a backup server takes its first backup"
    )]
    EmptyChangeLog,
    #[error(
        "no change log found in {}; changes are recorded only while `etcd-lifeboat \
         backup-server` is running",
        .0.display()
    )]
    NoChangeLog(PathBuf),
    #[error("these changes are no longer in the change log")]
    Expired,
    #[error("{0} {DID_NOT_EXIST}")]
    DidNotExist(String),
    #[error(
        "unknown resource type {0:?}: it is not built in, and no CRD defined it at the requested \
         time. Run `kubectl api-resources` to list valid types. For raw etcd keys, use \
         `etcd-lifeboat get --raw KEY` or `etcd-lifeboat restore-keys` on a control-plane node"
    )]
    UnknownResource(String),
    #[error(
        "no deletions of {resources:?} found{}{}; specify a time instead of {BEFORE_DELETION}, for \
         example --at 1h",
        .namespace.as_ref().map_or_else(String::new, |name| format!(" in namespace {name}")),
        .since.map_or_else(|| " in the recorded history".into(), |since| format!(" since {since}"))
    )]
    NoDeletions {
        resources: String,
        namespace: Option<String>,
        since: Option<Timestamp>,
    },
    #[error(
        "no objects found{}, but etcd has Kubernetes objects under {others}. Run the command on a \
         control-plane node and select a prefix with --etcd-prefix",
        .prefix.as_ref().map_or_else(String::new, |prefix| format!(" under {prefix}"))
    )]
    WrongPrefix {
        prefix: Option<String>,
        others: String,
    },
    #[error(
        "multiple Kubernetes clusters share this etcd cluster (prefixes: {0}). Run the command on \
         a control-plane node and select a prefix with --etcd-prefix"
    )]
    AmbiguousPrefix(String),
}

impl From<StateViewError> for QueryError {
    fn from(error: StateViewError) -> Self {
        Self::Past(Box::new(error))
    }
}

impl From<RestoreError> for QueryError {
    fn from(error: RestoreError) -> Self {
        Self::Backup(Box::new(error))
    }
}
