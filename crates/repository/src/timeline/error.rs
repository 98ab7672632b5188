//! Defines the error type for reading the timeline.

use crate::change_log::ChangeLogError;
use crate::directory::RepositoryError;
use change_log::MultiSegmentError;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TimelineError {
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error(transparent)]
    ChangeLog(#[from] ChangeLogError),
    #[error("cannot use the change log: {0}")]
    Damaged(#[from] MultiSegmentError),
}
