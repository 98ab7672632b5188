//! Defines the errors that stop a restore or an undo.

use super::history_source::ObjectHistoryError;
use cluster_client::api_error_message;
use jiff::Timestamp;
use std::io;
use std::path::PathBuf;
use text::display::format_local;

#[derive(Debug, thiserror::Error)]
pub enum ObjectRestoreError {
    #[error(transparent)]
    InvalidSelector(#[from] kubernetes_objects::object_selection::InvalidResourceArgs),
    #[error(
        "cannot restore a namespace together with other namespaces or objects; run a separate \
         command for each namespace"
    )]
    MixedSelection,
    #[error("cannot restore the state at that time: {reason}; use the closest earlier recovery point \
         instead: {}", queries::PointInTime::Time(*.nearest).flag())]
    Unrecorded { reason: String, nearest: Timestamp },
    #[error("{problem}\nNamespace {namespace} does not currently exist. Check the spelling.")]
    UnknownNamespace { namespace: String, problem: String },
    #[error("cannot read live objects from the cluster: {}", api_error_message(.0))]
    ReadLive(Box<kube::Error>),
    #[error("cannot read namespace {}: {}", .0, api_error_message(.1))]
    ReadNamespace(String, Box<kube::Error>),
    #[error(
        "namespace {namespace} is still terminating: {reasons}. Wait for the deletion to finish \
         and try again"
    )]
    Terminating { namespace: String, reasons: String },
    #[error("cannot determine which volumes are about to be deleted: {}", api_error_message(.0))]
    FindVolumes(Box<kube::Error>),
    #[error(transparent)]
    History(#[from] ObjectHistoryError),
    #[error(transparent)]
    UndoFile(#[from] UndoFileError),
}

impl ObjectRestoreError {
    pub(super) fn read_live(error: kube::Error) -> Self {
        ObjectRestoreError::ReadLive(Box::new(error))
    }
}

#[derive(Debug, thiserror::Error)]
pub enum UndoFileError {
    #[error("{} is not set", os::path::STATE_DIR_VARIABLE)]
    NoHome,
    #[error("cannot {action} {}", path.display())]
    File {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{} is not a valid undo file", .0.display())]
    Invalid(PathBuf),
    #[error("nothing to undo: no undo file for this cluster was found on this machine")]
    NotFound,
    #[error(
        "undo file {} belongs to a different cluster; select that cluster with --context",
        .0.display()
    )]
    OtherCluster(PathBuf),
    #[error("this restore was already undone at {}", format_local(*.0))]
    AlreadyUndone(Timestamp),
    #[error(
        "the last restore was already undone at {}. To undo an earlier restore, specify its undo \
         file with --undo=FILE (look in the same directory as {})",
        format_local(*.0),
        .1.display()
    )]
    LastAlreadyUndone(Timestamp, PathBuf),
    #[error("cannot identify the last restore (specify an undo file with --undo=FILE)")]
    LastUnknown(#[source] Box<UndoFileError>),
}
