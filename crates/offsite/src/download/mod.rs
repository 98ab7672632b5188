//! Downloads and verifies off-site backups.

pub mod backup;
pub mod error;
pub mod foreign_snapshots;
mod incoming_file;
mod packs;
pub mod verify;
