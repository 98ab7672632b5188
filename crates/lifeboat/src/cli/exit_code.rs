//! Defines the process exit codes.

/// The command succeeded, or the backup passed verification.
pub(crate) const SUCCESS: u8 = 0;
/// The command failed, or the backup could not be verified.
pub(crate) const FAILURE: u8 = 1;
pub(crate) const USAGE: u8 = 2;

pub(crate) fn success_if(condition: bool) -> u8 {
    if condition { SUCCESS } else { FAILURE }
}

/// An invalid command line. The process exits with [`USAGE`].
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct UsageError(String);

pub(crate) fn usage_error(message: impl ToString) -> anyhow::Error {
    UsageError(message.to_string()).into()
}
