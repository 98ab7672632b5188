//! Defines the errors of reading and writing the change log.

use change_log::{Discontinuity, IngestError, SegmentError, SegmentName};
use disk::DiskHangError;
use etcd_client::MemberError;
use etcd_client::watch::WatchError;
use std::io;
use std::path::{Path, PathBuf};
use text::display::mib;

#[derive(Debug, thiserror::Error)]
pub enum ChangeLogError {
    #[error("cannot {operation} {path}: {source}")]
    Io {
        operation: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("the change log is locked by another process")]
    Locked,
    #[error("cannot use change log segment {name}: {source}")]
    Segment { name: String, source: SegmentError },
    #[error(transparent)]
    Database(#[from] IngestError),
    #[error("a new snapshot is needed to resume recording changes")]
    NeedsSnapshot,
    #[error("the watch has fallen behind etcd")]
    FellBehind,
    #[error("the watch was interrupted because this process was paused")]
    Paused,
    #[error(transparent)]
    Discontinuity(#[from] Discontinuity),
    #[error(
        "the member is lagging: its data is older than the most recent entry in the change log"
    )]
    MemberBehind,
    #[error("the member cannot reach a quorum and may be missing recent changes")]
    NoQuorum,
    #[error(
        "not enough disk space to record new changes: only {} is available for the change \
         log. Free up space on the backup disk",
        mib(*.max_bytes)
    )]
    OverBudget { max_bytes: u64 },
    #[error("stopped")]
    Stopped,
    #[error(transparent)]
    DiskHang(#[from] DiskHangError),
    #[error("member {0:x} is a learner and cannot serve watches")]
    Learner(u64),
    #[error(transparent)]
    Watch(#[from] WatchError),
    #[error("cannot take a snapshot to bring the change log up to date: {cause}")]
    Snapshot {
        cause: Box<dyn std::error::Error + Send + Sync>,
        is_too_slow: bool,
    },
}

impl From<MemberError> for ChangeLogError {
    fn from(error: MemberError) -> Self {
        ChangeLogError::Watch(error.into())
    }
}

impl ChangeLogError {
    /// Returns whether a new watch would fail too, so that only a snapshot can continue the log.
    pub fn requires_snapshot(&self) -> bool {
        matches!(
            self,
            ChangeLogError::NeedsSnapshot
                | ChangeLogError::FellBehind
                | ChangeLogError::Discontinuity(_)
                | ChangeLogError::Watch(
                    WatchError::TooLarge | WatchError::Compacted | WatchError::Invalid(_)
                )
        )
    }

    /// Returns whether another snapshot would fail too, and only add load to etcd.
    pub fn is_persistent(&self) -> bool {
        match self {
            ChangeLogError::OverBudget { .. } => true,
            ChangeLogError::Snapshot { is_too_slow, .. } => *is_too_slow,
            ChangeLogError::Database(error) => error.is_corruption(),
            _ => false,
        }
    }

    /// Returns whether etcd requires authentication, which stops backups too.
    pub fn needs_user(&self) -> bool {
        matches!(self, ChangeLogError::Watch(WatchError::Member(error)) if error.needs_user())
    }

    /// Returns whether the watch is still open but the member has no quorum or responds too slowly,
    /// for example during defragmentation.
    pub fn is_stalled_member(&self) -> bool {
        matches!(
            self,
            ChangeLogError::NoQuorum
                | ChangeLogError::Watch(WatchError::Member(MemberError::Timeout { .. }))
        )
    }

    /// Returns whether the connection was refused, which means that etcd is not running.
    pub fn is_refused_connection(&self) -> bool {
        matches!(self, ChangeLogError::Watch(WatchError::Member(error)) if error.is_refused_connection())
    }

    pub fn segment(name: &SegmentName, source: SegmentError) -> Self {
        let name = name.to_string();
        ChangeLogError::Segment { name, source }
    }

    pub fn io(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_path_buf();
        move |source| ChangeLogError::Io {
            operation,
            path,
            source,
        }
    }
}
