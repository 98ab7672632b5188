//! Downloads and verifies off-site backups.

pub mod backup;
pub mod error;
pub(crate) mod file_assembly;
pub mod foreign_snapshots;
pub(crate) mod packs;
pub mod verify;
