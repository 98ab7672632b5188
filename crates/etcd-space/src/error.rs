//! Defines the errors from inspecting a full etcd cluster or freeing space in it.

use crate::plan::ReclaimRefusal;
use recovery::RecoveryError;

#[derive(Debug, thiserror::Error)]
pub enum SpaceError {
    /// The cluster is in a state in which it is not safe to continue.
    #[error("{}", lines(.0))]
    Refused(Vec<ReclaimRefusal>),
    #[error(transparent)]
    Failed(Box<RecoveryError>),
}

impl<E: Into<RecoveryError>> From<E> for SpaceError {
    fn from(error: E) -> Self {
        SpaceError::Failed(Box::new(error.into()))
    }
}

pub(super) type Result<T, E = SpaceError> = std::result::Result<T, E>;

fn lines(refusals: &[ReclaimRefusal]) -> String {
    let lines: Vec<_> = refusals.iter().map(ReclaimRefusal::to_string).collect();
    lines.join("\n  also: ")
}
