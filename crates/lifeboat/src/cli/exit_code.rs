//! Defines the process exit codes.

/// The command succeeded, or the backup passed verification.
pub(crate) const SUCCESS: u8 = 0;
/// The command failed, or the backup could not be verified.
pub(crate) const FAILURE: u8 = 1;
/// The command line is invalid.
pub(crate) const USAGE: u8 = 2;
