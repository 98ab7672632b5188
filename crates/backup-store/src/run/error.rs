//! Why a run made no backup.

use crate::disk::DiskHangs;
use crate::disk::size::mib;
use crate::member::MemberError;
use crate::repository::RepositoryError;
use backup_plan::reason::Reason;
use backup_plan::record::Record;
use etcd_file::Failure;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Why a run failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RunError {
    #[error(transparent)]
    Member(#[from] MemberError),
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    /// The member is a learner: it has no vote yet and may lag far behind.
    #[error("member {id:x} is a learner: backups are only taken from voting members")]
    Learner { id: u64 },
    #[error("the member ended the snapshot stream after {received_bytes} bytes: {problem}")]
    Cut {
        received_bytes: u64,
        problem: String,
    },
    #[error("the file of the database {db} cannot be used: {problem}")]
    UnusableFile { db: PathBuf, problem: String },
    #[error(
        "the snapshot is too slow: {received_bytes} bytes in {} s, including {} s of waiting for the backup disk; check the backup disk, and then the member's disk", .took.as_secs(), .waited_for_disk.as_secs()
    )]
    TooSlow {
        received_bytes: u64,
        took: Duration,
        waited_for_disk: Duration,
    },
    /// The member began to defragment its database during the snapshot stream. The run tries again after that.
    #[error("the member began to defragment its database during the snapshot stream")]
    Defragmentation,
    #[error(
        "the snapshot was changed in transit: the member sent SHA-256 {expected}, the received data has {found}"
    )]
    Trailer { expected: String, found: String },
    #[error(
        "the member's own database is damaged ({errors} errors; replace this member, but keep its older backups): {first}"
    )]
    Damaged { errors: u64, first: String },
    #[error(
        "the snapshot is not complete, so backup {name} is kept but does not count as proven: {missing}. If each run reports this, the member's own database has lost data: compare it with the other members, and keep the older backups"
    )]
    Incomplete { name: String, missing: String },
    #[error(
        "backup {name} is not restorable, because {reason}. It is retained, but does not count as a verified backup or displace one. Run `etcd-lifeboat cluster-restore` on this node for a diagnosis"
    )]
    NotRestorable { name: String, reason: String },
    #[error(
        "the snapshot ends at revision {found}, but the cluster was at revision {agreed} before the snapshot was taken: the member lags behind; check its disk and its network"
    )]
    Behind { found: i64, agreed: i64 },
    #[error(
        "not enough space on the backup disk: {} are free, the run needs {}, and {} must stay free; free some space, keep fewer backups, or lower --min-free",
        mib(*.free_bytes), mib(*.needed_bytes), mib(*.reserve_bytes)
    )]
    InsufficientSpace {
        free_bytes: u64,
        needed_bytes: u64,
        reserve_bytes: u64,
    },
    #[error(
        "not enough space on the backup disk: {} are free, {} are needed. {removed} was removed to free {}, but this space is still not free: another process may hold its files open (an export, another backup tool), or other files use the space. No other backup is removed for this run or within an hour", mib(*.free_bytes), mib(*.wanted_bytes), mib(*.expected_bytes)
    )]
    SpaceAwaited {
        removed: String,
        expected_bytes: u64,
        free_bytes: u64,
        wanted_bytes: u64,
    },
    #[error(
        "the backup disk returned other data than was written: {path} differs at {places}. The member's own data is not affected. Check this disk, or store backups on another disk"
    )]
    DiskCorruption {
        path: PathBuf,
        /// Offsets of the differences, in bytes.
        places: String,
    },
    #[error(transparent)]
    DiskHangs(#[from] DiskHangs),
    #[error("cannot write or read back {path}: {source}")]
    Write { path: PathBuf, source: io::Error },
    #[error("cannot check the snapshot: {0}")]
    Check(#[from] Failure),
    #[error(
        "the snapshot differs from the member's data at revision {revision}: HashKV of the snapshot is {found:08x}, of the member {expected:08x}"
    )]
    Differs {
        found: u32,
        expected: u32,
        revision: i64,
    },
    #[error("the run was stopped")]
    Stopped,
    /// The run has panicked.
    #[error(
        "the run has ended by a bug of this program, which the log names. Please report it, and run `etcd-lifeboat verify` on the newest backup"
    )]
    Bug,
}

impl RunError {
    /// The error of a run whose backup was published, but does not count.
    pub(super) fn of_flawed(path: &Path, record: &Record) -> Option<Self> {
        let name = path.file_name().unwrap_or_default();
        let name = name.to_string_lossy().into_owned();
        match (record.incomplete.clone(), record.not_restorable.clone()) {
            (Some(missing), _) => Some(RunError::Incomplete { name, missing }),
            (None, reason) => reason.map(|reason| RunError::NotRestorable { name, reason }),
        }
    }

    /// Whether an immediate retry would fail in the same way and only cost the member time.
    #[must_use]
    pub fn waits_for_the_next_run(&self) -> bool {
        // An incomplete snapshot was already tried again.
        matches!(
            self,
            RunError::Damaged { .. }
                | RunError::Differs { .. }
                | RunError::Incomplete { .. }
                | RunError::NotRestorable { .. }
        )
    }

    /// The reason as one word.
    #[must_use]
    pub fn reason(&self) -> Reason {
        match self {
            RunError::Member(_) | RunError::Defragmentation => Reason::Member,
            RunError::Repository(error) if error.is_disk_full() => Reason::InsufficientSpace,
            RunError::Repository(RepositoryError::Locked { .. }) => Reason::Locked,
            RunError::Repository(_) => Reason::Repository,
            RunError::Learner { .. } => Reason::Learner,
            RunError::Cut { .. } | RunError::TooSlow { .. } | RunError::Trailer { .. } => {
                Reason::Stream
            }
            RunError::UnusableFile { .. } => Reason::File,
            RunError::Damaged { .. } | RunError::Differs { .. } | RunError::Incomplete { .. } => {
                Reason::Damaged
            }
            RunError::NotRestorable { .. } => Reason::NotRestorable,
            RunError::Behind { .. } => Reason::Behind,
            RunError::InsufficientSpace { .. } | RunError::SpaceAwaited { .. } => {
                Reason::InsufficientSpace
            }
            RunError::DiskCorruption { .. } => Reason::DiskCorruption,
            RunError::DiskHangs(_) => Reason::DiskHangs,
            RunError::Write { source, .. } if source.kind() == io::ErrorKind::StorageFull => {
                Reason::InsufficientSpace
            }
            RunError::Write { .. } => Reason::Write,
            RunError::Check(_) | RunError::Bug => Reason::Check,
            RunError::Stopped => Reason::Stopped,
        }
    }
}

pub(crate) fn write_error(path: &Path) -> impl FnOnce(io::Error) -> RunError {
    move |source| RunError::Write {
        path: path.into(),
        source,
    }
}
