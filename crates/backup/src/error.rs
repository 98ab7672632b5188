//! Defines the errors of a backup run.

use disk::DiskHangError;
use disk::progress::ProgressMonitor;
use etcd_client::MemberError;
use etcd_file::FileAccessError;
use etcd_file::live_copy::{CaptureError, LiveCopyError};
use policy::failure_reason::FailureReason;
use policy::metadata::BackupMetadata;
use policy::source_selection::StreamReason;
use repository::directory::RepositoryError;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use text::display::mib;

#[derive(Debug, thiserror::Error)]
pub enum BackupRunError {
    #[error(transparent)]
    Member(#[from] MemberError),
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    /// The member is a learner, which may lag far behind.
    #[error("member {id:x} is a learner; backups are only taken from voting members")]
    Learner { id: u64 },
    #[error("the member closed the snapshot stream after {received_bytes} bytes: {problem}")]
    Truncated {
        received_bytes: u64,
        problem: String,
    },
    #[error("cannot use database file {db}: {problem}")]
    UnusableFile { db: PathBuf, problem: String },
    /// The run has given up on copying the database file, and starts over.
    #[error("{reason}: {detail}")]
    CopyAbandoned {
        reason: StreamReason,
        detail: String,
    },
    #[error(
        "the snapshot transfer is too slow: received {received_bytes} bytes in {}s, \
         including {}s spent waiting for the backup disk. Check the backup disk first, then \
         the member's disk", .took.as_secs(), .waited_for_disk.as_secs()
    )]
    TooSlow {
        received_bytes: u64,
        took: Duration,
        waited_for_disk: Duration,
    },
    /// Defragmentation interrupted the snapshot stream. The run retries once it has finished.
    #[error("the member started defragmenting its database while the snapshot was being streamed")]
    Defragmentation,
    #[error(
        "the snapshot was corrupted in transit: the member sent SHA-256 {expected}, but the \
         received data hashes to {found}"
    )]
    Trailer { expected: String, found: String },
    #[error(
        "the member's database is corrupt. Replace this member, but keep its older backups in \
         case you need to restore from them. Details: {first} (error 1 of {errors})"
    )]
    Damaged { errors: u64, first: String },
    #[error(
        "backup {name} is incomplete: {missing}. The backup is retained but is not marked as \
         verified. If this keeps happening, the member's database has lost data. In that case, \
         keep the older backups and compare this member's data with that of the other members"
    )]
    Incomplete { name: String, missing: String },
    #[error(
        "backup {name} is not restorable: {reason}. The backup is retained but is not marked as \
         verified, and it will not replace a verified backup. For a read-only diagnosis, run \
         `etcd-lifeboat cluster-restore` with no arguments on this node"
    )]
    NotRestorable { name: String, reason: String },
    #[error(
        "the member is lagging: its snapshot ends at revision {found}, but the cluster had \
         already reached revision {agreed}. Check the member's disk and network"
    )]
    Behind { found: i64, agreed: i64 },
    #[error(
        "not enough space on the backup disk: {} free, but the backup needs {} plus a \
         reserve of {}. Free up space, retain fewer backups, or lower --min-free",
        mib(*.free_bytes), mib(*.needed_bytes), mib(*.reserve_bytes)
    )]
    InsufficientSpace {
        free_bytes: u64,
        needed_bytes: u64,
        reserve_bytes: u64,
    },
    #[error(
        "not enough space on the backup disk: {} free, {} needed. Removing backup {removed} did \
         not free the expected {}. Check whether another process, such as an export or a backup \
         tool, has the deleted files open or is filling the disk. To protect the remaining \
         backups, no more will be removed for up to an hour", mib(*.free_bytes), mib(*.target_bytes), mib(*.expected_bytes)
    )]
    SpaceNotFreed {
        removed: String,
        expected_bytes: u64,
        free_bytes: u64,
        target_bytes: u64,
    },
    #[error(
        "the backup disk returned corrupt data: {path} does not match what was written (offsets \
         {ranges}). This is not an etcd problem. Check the backup disk, or store backups on a \
         different disk"
    )]
    DiskCorruption {
        path: PathBuf,
        /// The byte ranges that differ.
        ranges: String,
    },
    #[error(transparent)]
    DiskHang(#[from] DiskHangError),
    #[error("cannot write or read back {path}: {source}")]
    Write { path: PathBuf, source: io::Error },
    #[error("cannot verify the snapshot: {0}")]
    Check(#[from] FileAccessError),
    #[error(
        "the snapshot does not match the member's data at revision {revision}: HashKV is \
         {found:08x} for the snapshot and {expected:08x} for the member. The snapshot was \
         discarded. If this keeps happening, check the member for corruption"
    )]
    HashMismatch {
        found: u32,
        expected: u32,
        revision: i64,
    },
    #[error("the backup was stopped")]
    Stopped,
    /// The run panicked.
    #[error(
        "the backup failed because of a bug in etcd-lifeboat. See the log for details, and \
         please report the bug. Run `etcd-lifeboat verify` on the most recent backup to check \
         that it is intact"
    )]
    Bug,
}

pub(crate) type Result<T, E = BackupRunError> = std::result::Result<T, E>;

impl BackupRunError {
    /// Returns the error for a backup that was published but is incomplete or not restorable.
    pub(super) fn for_flawed_backup(path: &Path, record: &BackupMetadata) -> Option<Self> {
        let name = path.file_name().unwrap_or_default();
        let name = name.to_string_lossy().into_owned();
        match (record.incomplete.clone(), record.not_restorable.clone()) {
            (Some(missing), _) => Some(Self::Incomplete { name, missing }),
            (None, reason) => reason.map(|reason| Self::NotRestorable { name, reason }),
        }
    }

    /// Returns whether an immediate retry would fail the same way and only add load on the member.
    pub fn should_skip_retry(&self) -> bool {
        // The run has already retried an incomplete snapshot.
        matches!(
            self,
            Self::Damaged { .. }
                | Self::HashMismatch { .. }
                | Self::Incomplete { .. }
                | Self::NotRestorable { .. }
        )
    }

    pub fn reason(&self) -> FailureReason {
        match self {
            Self::Member(_) | Self::Defragmentation => FailureReason::Member,
            Self::Repository(error) if error.is_disk_full() => FailureReason::InsufficientSpace,
            Self::Repository(RepositoryError::Locked { .. }) => FailureReason::Locked,
            Self::Repository(_) => FailureReason::Repository,
            Self::Learner { .. } => FailureReason::Learner,
            Self::Truncated { .. } | Self::TooSlow { .. } | Self::Trailer { .. } => {
                FailureReason::Stream
            }
            Self::UnusableFile { .. } | Self::CopyAbandoned { .. } => FailureReason::File,
            Self::Damaged { .. } | Self::HashMismatch { .. } | Self::Incomplete { .. } => {
                FailureReason::Damaged
            }
            Self::NotRestorable { .. } => FailureReason::NotRestorable,
            Self::Behind { .. } => FailureReason::Behind,
            Self::InsufficientSpace { .. } | Self::SpaceNotFreed { .. } => {
                FailureReason::InsufficientSpace
            }
            Self::DiskCorruption { .. } => FailureReason::DiskCorruption,
            Self::DiskHang(_) => FailureReason::DiskHangs,
            Self::Write { source, .. } if source.kind() == io::ErrorKind::StorageFull => {
                FailureReason::InsufficientSpace
            }
            Self::Write { .. } => FailureReason::Write,
            Self::Check(_) | Self::Bug => FailureReason::Check,
            Self::Stopped => FailureReason::Stopped,
        }
    }
}

pub(crate) fn write_error(path: &Path) -> impl FnOnce(io::Error) -> BackupRunError {
    move |source| BackupRunError::Write {
        path: path.into(),
        source,
    }
}

/// Fails if the run has been asked to stop.
pub(crate) fn check_not_stopped(monitor: &dyn ProgressMonitor) -> Result<()> {
    if monitor.advance(0).is_break() {
        return Err(BackupRunError::Stopped);
    }
    Ok(())
}

pub(crate) fn abandon_copy(reason: StreamReason, detail: impl ToString) -> BackupRunError {
    BackupRunError::CopyAbandoned {
        reason,
        detail: detail.to_string(),
    }
}

impl From<LiveCopyError> for BackupRunError {
    fn from(error: LiveCopyError) -> Self {
        let reason = match &error {
            LiveCopyError::Capture(error) => match error {
                CaptureError::Failed(FileAccessError::Cancelled) => return Self::Stopped,
                CaptureError::Failed(FileAccessError::Scratch { .. }) => {
                    StreamReason::NoScratchFile
                }
                CaptureError::Failed(FileAccessError::Read { .. }) => StreamReason::Unreadable,
                CaptureError::Unsupported(_) => StreamReason::Unsupported,
                CaptureError::Busy | CaptureError::TooLarge => StreamReason::Busy,
            },
            LiveCopyError::Compacted => StreamReason::Interrupted,
            LiveCopyError::Relinked | LiveCopyError::PageChanged => StreamReason::Changed,
        };
        abandon_copy(reason, error)
    }
}
