use crate::change_log::ChangeLogError;
use crate::directory::RepositoryError;
use change_log::InSegment;

/// Why it is unknown what is on the disk.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TimelineError {
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error(transparent)]
    ChangeLog(#[from] ChangeLogError),
    #[error("cannot use the change log: {0}")]
    Damaged(#[from] InSegment),
}
