//! Downloads and verifies off-site backups.

pub mod backup;
pub mod error;
mod file_assembly;
pub mod foreign_snapshots;
mod packs;
pub mod verify;
