use crate::change_log::ChangeLogError;
use crate::repository::RepositoryError;
use crate::restore::RestoreError;
use crate::timeline::TimelineError;
use change_log::InSegment;
use change_log::places::PlacesError;
use etcd_file::keyspace::KeyspaceError;
use jiff::Timestamp;
use std::path::PathBuf;

/// Why the state of a moment is unknown.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PastError {
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error(transparent)]
    ChangeLog(#[from] ChangeLogError),
    #[error("the change log is damaged: {0}")]
    Damaged(#[from] InSegment),
    #[error("the change log is damaged: {0}")]
    Places(#[from] PlacesError),
    #[error(transparent)]
    Backup(#[from] RestoreError),
    #[error("cannot read {path}: {source}")]
    Snapshot {
        path: PathBuf,
        source: KeyspaceError,
    },
    #[error("cannot use a temporary file: {0}")]
    Scratch(#[from] std::io::Error),
    #[error(transparent)]
    Timeline(#[from] TimelineError),
    #[error(
        "etcd was restored or emptied after {at}, and no backup from before that is left on this disk: ask another node, or use a copy off the node with --from"
    )]
    NoBackup { at: Timestamp },
    #[error("{} has no proven backup, so nothing is known about the past: run `list`", .0.display())]
    Nothing(PathBuf),
    #[error(
        "nothing is known about {wanted}: the first backup on this disk is of {first}. Another node, or a copy off the node, can have an earlier one"
    )]
    TooEarly { wanted: String, first: Timestamp },
    #[error("revision {wanted} is unknown: the newest one on this disk is {newest}")]
    TooNew { wanted: i64, newest: i64 },
}
