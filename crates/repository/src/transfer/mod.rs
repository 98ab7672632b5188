//! Transfers backups between repositories. A received backup is published only after verification.

mod error;
mod incoming;
mod tar_stream;
#[cfg(test)]
mod tests;
pub mod volume_copy;

pub use error::TransferError;
pub use incoming::IncomingBackup;
pub(crate) use tar_stream::copy_from_repository;
pub use tar_stream::{receive_backup, select_backup, send_backup};
