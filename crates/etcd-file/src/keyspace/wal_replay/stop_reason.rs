//! Defines the reasons why a WAL replay ends early.

use super::super::error::KeyspaceError;

pub(super) enum ReplayHalt {
    Failed(KeyspaceError),
    /// The entry's effect cannot be determined.
    Stop(String),
}

impl<E: Into<KeyspaceError>> From<E> for ReplayHalt {
    fn from(error: E) -> Self {
        ReplayHalt::Failed(error.into())
    }
}
