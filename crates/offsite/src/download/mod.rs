//! Downloads and verifies off-site backups.
//!
//! [`backup`] writes a backup to disk, [`verify`] checks one without storing it, and
//! [`foreign_snapshots`] downloads the snapshots of other tools.

pub mod backup;
pub mod error;
mod file_assembly;
pub mod foreign_snapshots;
mod packs;
pub mod verify;
