//! Defines the reasons why a page cannot show its results.

pub(crate) type Result<T, E = UiError> = std::result::Result<T, E>;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UiError {
    /// The API server denied access to the backup server's pod.
    #[error("{0}")]
    Forbidden(String),
    #[error("{0}")]
    Unreachable(String),
    /// The source was reached, but could not answer.
    #[error("{0}")]
    Query(String),
    #[error("{0}")]
    InvalidInput(String),
    #[error("{0}")]
    NotFound(String),
}
