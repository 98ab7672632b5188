//! Manages a node's backup directory.
//!
//! A node uploads only its own backups. It recognizes them by the directory's ID in their metadata,
//! which survives restores and node renames.

pub mod change_log;
pub mod directory;
pub mod logbook;
pub mod prune;
pub mod recovery_window;
pub mod status;
pub mod timeline;
pub mod transfer;
pub mod verify;
