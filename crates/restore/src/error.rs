//! Defines the error type for restores.

use crate::new_cluster::initial_cluster::InitialClusterError;
use crate::new_cluster::revision_bump::RevisionBumpError;
use crate::refusal::RestoreRefusal;
use change_log::MultiSegmentError;
use disk::regular_file::FileOpenError;
use etcd_file::FileAccessError;
use jiff::Timestamp;
use platform::etcd_version::UnsupportedEtcdVersion;
use repository::change_log::ChangeLogError;
use repository::directory::RepositoryError;
use repository::timeline::{PointInTime, TimelineError};
use repository::verify::snapshot::VerifyError;
use std::io;
use std::path::{Path, PathBuf};

/// A failed restore. Nothing was changed unless the message says so.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error(transparent)]
    Verify(#[from] VerifyError),
    #[error(transparent)]
    Open(#[from] FileOpenError),
    #[error(transparent)]
    Cluster(#[from] InitialClusterError),
    #[error(transparent)]
    Version(#[from] UnsupportedEtcdVersion),
    #[error(transparent)]
    Revision(#[from] RevisionBumpError),
    #[error(
        "{path} has no SHA-256 trailer: the file is truncated or is not a snapshot. If it is a \
         database file from a stopped member, use --skip-hash-check"
    )]
    NoTrailer { path: PathBuf },
    #[error("{path} is corrupt: {problem}; use another backup")]
    Corrupt { path: PathBuf, problem: String },
    #[error(
        "no WAL files (*.wal) found in {path}. If the WAL is in another directory, specify \
         it with --wal-dir (or with --replaced-wal-dir when using --replaces)"
    )]
    NoWal { path: PathBuf },
    #[error("cannot compare the keys in {path}: {problem}")]
    Unreadable { path: PathBuf, problem: String },
    #[error(
        "backup {path} is corrupt: {problem}. Use another backup, or restore directly from \
         this backup's snapshot file, which has its own checksum"
    )]
    CorruptBackup { path: PathBuf, problem: String },
    #[error("{path} is not restorable: {refusal}. {}", .refusal.advice())]
    Refused {
        path: PathBuf,
        refusal: RestoreRefusal,
    },
    #[error(
        "{path} contains stale data from a member that was removed from the cluster. Restore \
         from a backup or from another member's disk"
    )]
    RemovedMember { path: PathBuf },
    #[error("{path} {problem}; specify a new or empty directory")]
    NotEmpty {
        path: PathBuf,
        problem: &'static str,
    },
    #[error("etcd is still using data directory {path}; stop etcd first")]
    EtcdRunning { path: PathBuf },
    #[error("another restore is in progress in {path}; wait for it to finish")]
    Busy { path: PathBuf },
    #[error("{path} already exists; specify a different file name")]
    FileExists { path: PathBuf },
    #[error(
        "--wal-dir {path} is inside the data directory; omit the flag or specify a \
         directory outside it"
    )]
    WalDirInside { path: PathBuf },
    #[error(
        "{path} was written but could not be flushed to disk: {source}. Run `sync`, or the \
         data may be lost in a power failure"
    )]
    NotSynced { path: PathBuf, source: io::Error },
    #[error("cannot verify {path}: {problem}")]
    NotChecked {
        path: PathBuf,
        problem: FileAccessError,
    },
    #[error(
        "not enough space in {path}: the database needs {needed_bytes} bytes, but only \
         {free_bytes} are available. Free up space or use another disk"
    )]
    InsufficientSpace {
        path: PathBuf,
        free_bytes: u64,
        needed_bytes: u64,
    },
    #[error(
        "{path} is a backup directory; write the snapshot elsewhere so that it is not \
         mistaken for a backup"
    )]
    InRepository { path: PathBuf },
    #[error(
        "cannot use --bump-revision auto with --restore-id, because each node might choose \
         a different revision. Use --bump-to-revision with the revision that `etcd-lifeboat \
         restore` printed on the first node"
    )]
    AutoWithId,
    #[error(
        "the restore ID was generated for a different snapshot or revision, so a member restored \
         from {path} would fail to join the cluster. Use the same snapshot file as on the first \
         node, and pass the flags printed there. Do not use an off-site backup on one node \
         and a local backup on another. If you use --at-revision, create one snapshot with \
         `restore --to-snapshot` and restore that file on every node"
    )]
    IdMismatch { path: PathBuf },
    #[error(
        "{path} changed while it was being read and may be in use by a running member. Restore \
         from a snapshot or a copy-on-write clone of the file instead"
    )]
    Changed { path: PathBuf },
    #[error(transparent)]
    Timeline(#[from] TimelineError),
    #[error("cannot restore {requested}: {why}; {nearest}")]
    Unrecoverable {
        /// `revision 5`, or `the state at …`.
        requested: String,
        why: String,
        /// The nearest restorable points in time.
        nearest: String,
    },
    #[error(
        "revision {revision} is ambiguous: etcd reached it at {older:.0}, was reset or restored, \
         and reached it again at {newer:.0}. Specify a time instead: {} or {}", PointInTime::Time(*.older).flag(), PointInTime::Time(*.newer).flag()
    )]
    AmbiguousRevision {
        revision: i64,
        /// The times at which the revision was reached.
        older: Timestamp,
        newer: Timestamp,
    },
    #[error("cannot restore revision {revision}: {problem}")]
    NotReached { revision: i64, problem: String },
    #[error(transparent)]
    ChangeLog(#[from] ChangeLogError),
    #[error("cannot use the change log: {0}")]
    Segment(#[from] MultiSegmentError),
    #[error("cannot replay the WAL: {problem}")]
    NotReplayed { problem: String },
    #[error("interrupted; nothing was restored")]
    Interrupted,
    #[error("cannot {action} {path}: {source}")]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
}

impl RestoreError {
    /// Describes the problem and its path, without advice that applies only to `restore`.
    pub fn cause(&self) -> String {
        match self {
            RestoreError::Corrupt { path, problem } => {
                format!("{} is corrupt: {problem}", path.display())
            }
            other => other.reason(),
        }
    }

    /// Describes the problem without advice, for lists in which the next entry is the alternative.
    pub fn reason(&self) -> String {
        match self {
            RestoreError::Corrupt { problem, .. } | RestoreError::CorruptBackup { problem, .. } => {
                format!("the data is corrupt: {problem}")
            }
            RestoreError::NoTrailer { .. } => "the snapshot is truncated".into(),
            RestoreError::NoWal { path } => format!("{} has no WAL files", path.display()),
            RestoreError::Refused { refusal, .. } => refusal.to_string(),
            RestoreError::RemovedMember { .. } => "the member was removed from its cluster".into(),
            RestoreError::NotReached { problem, .. } => problem.clone(),
            other => other.to_string(),
        }
    }

    pub(super) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_path_buf();
        move |source| RestoreError::Io {
            action,
            path,
            source,
        }
    }

    pub fn not_replayed(problem: impl ToString) -> RestoreError {
        let problem = problem.to_string();
        RestoreError::NotReplayed { problem }
    }

    pub(super) fn corrupt(path: &Path, problem: impl ToString) -> RestoreError {
        RestoreError::Corrupt {
            path: path.into(),
            problem: problem.to_string(),
        }
    }

    /// Converts a failure to read a file to its end.
    pub(super) fn from_failure(path: &Path, failure: FileAccessError) -> RestoreError {
        match failure {
            FileAccessError::Cancelled => RestoreError::Interrupted,
            problem => RestoreError::NotChecked {
                path: path.into(),
                problem,
            },
        }
    }

    /// Like [`Self::corrupt`], for use with `map_err`.
    pub(super) fn corrupt_in<E: ToString>(path: &Path) -> impl FnOnce(E) -> RestoreError {
        move |error| RestoreError::corrupt(path, error)
    }

    pub(super) fn not_reached<E: ToString>(revision: i64) -> impl FnOnce(E) -> RestoreError {
        move |error| RestoreError::NotReached {
            revision,
            problem: error.to_string(),
        }
    }
}
