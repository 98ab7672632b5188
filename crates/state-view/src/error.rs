//! Defines the errors from reconstructing past state.

use change_log::MultiSegmentError;
use change_log::key_index::KeyIndexError;
use etcd_file::keyspace::KeyspaceError;
use jiff::Timestamp;
use repository::change_log::ChangeLogError;
use repository::directory::RepositoryError;
use repository::timeline::TimelineError;
use restore::RestoreError;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum StateViewError {
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error(transparent)]
    ChangeLog(#[from] ChangeLogError),
    #[error("cannot use the change log: {0}")]
    Damaged(#[from] MultiSegmentError),
    #[error("cannot use the change log: {0}")]
    KeyIndex(#[from] KeyIndexError),
    #[error(transparent)]
    Backup(#[from] RestoreError),
    #[error("cannot read {path}: {source}")]
    Snapshot {
        path: PathBuf,
        source: KeyspaceError,
    },
    #[error("cannot read or write a temporary file: {0}")]
    Scratch(#[from] std::io::Error),
    #[error(transparent)]
    Timeline(#[from] TimelineError),
    #[error(
        "no history is available for {at}, which is before etcd was reset or restored. This \
         disk no longer has a backup that covers that time. Try another node, or use --from to \
         read an off-site backup"
    )]
    NoBackup { at: Timestamp },
    #[error("no history is available: {} has no verified backup; run `etcd-lifeboat list` for \
         details", .0.display())]
    NoHistory(PathBuf),
    #[error(
        "no history is available for {requested}: the oldest backup on this disk was taken at \
         {first}. Another node or an off-site destination may have an older backup"
    )]
    TooEarly { requested: String, first: Timestamp },
    #[error("`before-deletion` is supported only for Kubernetes objects")]
    NoDeletion,
    #[error(
        "this download starts at {first:.0}, and has one cluster history. For an earlier time, run \
         `etcd-lifeboat get --from URL --at TIME`, or select another history as URL#@LINEAGE"
    )]
    BeforeDownload { first: Timestamp },
    #[error("revision {requested} not found: the most recent revision on this disk is {newest}")]
    TooNew { requested: i64, newest: i64 },
}
