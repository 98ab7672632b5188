//! Downloads and verifies off-site backups.
//!
//! [`backup`] writes a backup to disk, [`verify`] checks one without storing it, and
//! [`foreign_snapshots`] downloads the snapshots of other tools.

pub mod backup;
pub mod error;
pub mod foreign_snapshots;
mod incoming_file;
mod packs;
pub mod verify;
