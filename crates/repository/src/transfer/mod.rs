//! Transfers backups between repositories. A received backup is published only after verification.
//!
//! - `stream`: sends and receives a backup as a tar stream.
//! - `incoming`: stages and verifies a received backup.
//! - [`volume`]: copies backups to a volume.

mod error;
mod incoming;
mod stream;
#[cfg(test)]
mod tests;
pub mod volume;

pub use error::TransferError;
pub use incoming::IncomingBackup;
pub(crate) use stream::copy_from_repository;
pub use stream::{receive_backup, select_backup, send_backup};
