//! Defines the errors and progress events of an export.

use cluster_client::api_error_message;
use cluster_client::object_names::{HOST_BACKUP_DIR, SERVER_DAEMON_SET};
use cluster_client::pods::exec::ExecError;
use repository::transfer::TransferError;
use std::time::Duration;
use text::display::with_causes;
use tokio::task::JoinError;
use tokio::time::error::Elapsed;

/// Something to show to the user while an export runs.
#[derive(Debug, thiserror::Error)]
pub enum ExportEvent<'e> {
    #[error("node {node} is unavailable; creating a pod to read its backup volume (PVC {pvc})")]
    CreatingPod { node: &'e str, pvc: &'e str },
    #[error("{}; retrying", with_causes(*.0))]
    Retrying(&'e ExportError),
}

/// The reason why a backup could not be downloaded from a node.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error("interrupted; the partial download was removed")]
    Interrupted,
    #[error("the API server is not responding")]
    ApiServerTimeout(#[source] Elapsed),
    #[error("{}", api_error_message(.0))]
    Api(Box<kube::Error>),
    /// The node's `NodeBackup` could not be read.
    #[error("{0}")]
    Lookup(cluster_client::ApiError),
    #[error(
        "cannot determine the image for the volume reader pod: DaemonSet {SERVER_DAEMON_SET} \
         not found in namespace {namespace}"
    )]
    NoReaderImage { namespace: String },
    #[error("pod {0} was deleted")]
    VolumePodDeleted(String),
    #[error(
        "cannot read the backup volume from pod {pod}: {problem}. If the \
         PersistentVolume uses node-local storage, it cannot be mounted on another node"
    )]
    VolumePodNotRunning { pod: String, problem: String },
    #[error("node {0} has no backup volume; omit --from-volume to read from the node's local disk")]
    NoVolume(String),
    #[error(
        "cannot safely mount the backup volume: the volume pod is not running, but {reason}. \
         The volume may still be mounted there, and mounting it on a second node could \
         corrupt it. If {node} has failed, make sure it is powered off. Then either \
         delete its Node object or taint it with node.kubernetes.io/out-of-service, and \
         try again"
    )]
    NotFenced { node: String, reason: String },
    #[error(
        "cannot verify the download: NodeBackup/{node} does not list {backup} \
         (available: {}). Pass --unlisted to skip this check",
        if .listed.is_empty() { "none".into() } else { .listed.join(", ") }
    )]
    NotListed {
        node: String,
        backup: String,
        listed: Vec<String>,
    },
    #[error(
        "cannot verify the download: NodeBackup/{node} has no SHA-256 checksum for {backup}. \
         Upgrade the backup server to a version that reports checksums, or pass \
         --unlisted to skip this check"
    )]
    NoChecksum { node: String, backup: String },
    #[error(
        "the downloaded backup does not match its entry in NodeBackup/{node}: \
         expected {field} {expected:?}, found {found:?}. The download was removed. \
         Check the node and its backup server pod for the cause of the mismatch"
    )]
    Mismatch {
        node: String,
        field: &'static str,
        expected: String,
        found: String,
    },
    #[error("the API server did not open an output stream for the command")]
    NoStream,
    #[error("{node}: {message}")]
    Command { node: String, message: String },
    #[error(
        "no data received for {}s; try again, or copy the backup directly from {HOST_BACKUP_DIR} on \
         the node",
        .after.as_secs()
    )]
    Stalled { after: Duration, source: Elapsed },
    #[error("lost the connection to the API server: {0}")]
    ConnectionLost(#[source] std::io::Error),
    #[error(transparent)]
    Exec(#[from] ExecError),
    #[error(transparent)]
    Transfer(#[from] TransferError),
    #[error(transparent)]
    Writer(#[from] JoinError),
}

impl From<kube::Error> for ExportError {
    fn from(error: kube::Error) -> Self {
        ExportError::Api(Box::new(error))
    }
}
