//! The backup directory, with its backups, change log and logbook.

pub mod change_log;
pub mod directory;
pub mod logbook;
pub mod prune;
pub mod timeline;
pub mod transfer;
pub mod verify;
