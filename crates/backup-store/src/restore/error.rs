//! Why nothing was restored.

use super::refusal::Refusal;
use crate::change_log::ChangeLogError;
use crate::check::verify::VerifyError;
use crate::disk::local_file::OpenError;
use crate::repository::RepositoryError;
use crate::timeline::TimelineError;
use backup_plan::restore::etcd_version::VersionProblem;
use backup_plan::restore::initial_cluster::ClusterProblem;
use backup_plan::restore::revision::RevisionProblem;
use change_log::InSegment;
use etcd_file::Failure;
use etcd_file::new_cluster::FactsError;
use std::io;
use std::path::{Path, PathBuf};

/// Why nothing was restored. Nothing was changed, except where the text says so.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error(transparent)]
    Find(#[from] VerifyError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Cluster(#[from] ClusterProblem),
    #[error(transparent)]
    Version(#[from] VersionProblem),
    #[error(transparent)]
    Revision(#[from] RevisionProblem),
    #[error(
        "{path} has no SHA-256 at its end: it is not a snapshot, or it is truncated; for the database of a stopped member use --skip-hash-check"
    )]
    NoTrailer { path: PathBuf },
    #[error("{path} is damaged: {problem}; use another backup")]
    Damaged { path: PathBuf, problem: String },
    #[error(
        "{path} has no log of etcd, no file *.wal: if the log is in another directory, give that with --wal-dir, or for --replaces with --replaced-wal-dir"
    )]
    NoLog { path: PathBuf },
    #[error("the keys of {path} cannot be compared: {problem}")]
    Unreadable { path: PathBuf, problem: String },
    #[error(
        "the backup {path} is damaged: {problem}; use another backup, or restore its snapshot file alone, which has a check of its own"
    )]
    DamagedBackup { path: PathBuf, problem: String },
    #[error("{path} is not restorable, because {refusal}; {}", .refusal.advice())]
    Refused { path: PathBuf, refusal: Refusal },
    #[error(
        "the member in {path} had been removed from its cluster, so its data is outdated; restore a backup, or the disk of another member"
    )]
    Removed { path: PathBuf },
    #[error("{path} {what}: give a directory that does not exist, or is empty")]
    NotEmpty { path: PathBuf, what: &'static str },
    #[error("etcd runs in {path}: stop this etcd first")]
    EtcdRuns { path: PathBuf },
    #[error("another restore is at work in {path}: wait until it ends")]
    Busy { path: PathBuf },
    #[error("{path} exists: give a file that does not exist")]
    FileExists { path: PathBuf },
    #[error(
        "--wal-dir {path} is in the data directory: leave it out, or give a directory elsewhere"
    )]
    WalDirInside { path: PathBuf },
    #[error(
        "{path} is complete, but may not survive a power failure: run `sync`. The last step failed: {source}"
    )]
    NotSynced { path: PathBuf, source: io::Error },
    #[error("cannot check {path}: {problem}")]
    NotChecked { path: PathBuf, problem: Failure },
    #[error(
        "{path}: {free_bytes} bytes are free, but the database needs {needed_bytes}: free some space, or use another disk"
    )]
    InsufficientSpace {
        path: PathBuf,
        free_bytes: u64,
        needed_bytes: u64,
    },
    #[error(
        "{path} has backups: write the snapshot to another directory, so that it is never taken for a backup"
    )]
    InRepository { path: PathBuf },
    #[error(
        "--bump-revision auto may decide otherwise on each node: use --bump-to-revision with the revision that `restore` printed on the first node"
    )]
    AutoWithId,
    #[error(
        "{path} with these revisions is not what the first node has restored with this --restore-id, so this member would never find the others. Use the flags that it printed, and the same snapshot: a copy off the node and its original differ. With --to-revision, the change logs can differ: write that moment to a file with `restore --to-snapshot`, and restore that file on all nodes"
    )]
    NotAsOnFirstNode { path: PathBuf },
    #[error(
        "{path} changed while it was read: restore a snapshot, or a clone of a member's database"
    )]
    Changed { path: PathBuf },
    #[error(transparent)]
    Timeline(#[from] TimelineError),
    #[error("{wanted} cannot be restored: {why}; {nearest}")]
    NoSuchMoment {
        /// `revision 5`, or `the state at …`.
        wanted: String,
        why: String,
        /// The nearest moments that can be restored.
        nearest: String,
    },
    #[error(
        "revision {revision} exists twice, of {older} and of {newer}, because etcd was restored between them: give the time with --to"
    )]
    AmbiguousRevision {
        revision: i64,
        /// The times, as text.
        older: String,
        newer: String,
    },
    #[error("revision {revision} cannot be restored: {problem}")]
    NotReached { revision: i64, problem: String },
    #[error(transparent)]
    ChangeLog(#[from] ChangeLogError),
    #[error("the change log is damaged: {0}")]
    Segment(#[from] InSegment),
    #[error("the WAL cannot be replayed: {problem}")]
    NotReplayed { problem: String },
    #[error("stopped; nothing was restored")]
    Stopped,
    #[error("cannot {action} {path}: {source}")]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
}

impl RestoreError {
    /// What is wrong and where, without advice that only applies to `restore`.
    #[must_use]
    pub fn cause(&self) -> String {
        match self {
            RestoreError::Damaged { path, problem } => {
                format!("{} is damaged: {problem}", path.display())
            }
            other => other.reason(),
        }
    }

    /// The cause without the advice, for a list in which the next entry is the alternative.
    #[must_use]
    pub fn reason(&self) -> String {
        match self {
            RestoreError::Damaged { problem, .. } | RestoreError::DamagedBackup { problem, .. } => {
                format!("it is corrupt: {problem}")
            }
            RestoreError::NoTrailer { .. } => "it is truncated".into(),
            RestoreError::NoLog { path } => format!("{} has no WAL files", path.display()),
            RestoreError::Refused { refusal, .. } => refusal.to_string(),
            RestoreError::Removed { .. } => "the member had been removed from its cluster".into(),
            RestoreError::NotReached { problem, .. } => problem.clone(),
            other => other.to_string(),
        }
    }

    pub(super) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> RestoreError {
        let path = path.to_path_buf();
        move |source| RestoreError::Io {
            action,
            path,
            source,
        }
    }

    pub(super) fn damaged(path: &Path, problem: impl ToString) -> RestoreError {
        RestoreError::Damaged {
            path: path.into(),
            problem: problem.to_string(),
        }
    }

    /// A file could not be read to its end.
    pub(super) fn failed(path: &Path, failure: Failure) -> RestoreError {
        match failure {
            Failure::Cancelled => RestoreError::Stopped,
            problem => RestoreError::NotChecked {
                path: path.into(),
                problem,
            },
        }
    }

    pub(super) fn facts(path: &Path) -> impl FnOnce(FactsError) -> RestoreError {
        let path = path.to_path_buf();
        move |error| RestoreError::damaged(&path, error)
    }
}
