//! Manages a node's backup directory.
//!
//! A node uploads only its own backups. It recognizes them by the directory's ID in their metadata,
//! which survives restores and node renames.
//!
//! - [`directory`]: its layout, its lock, shared blocks, and which backups were taken locally.
//! - [`verify`]: verifies plain and compressed snapshots, and scrubs and repairs retained backups.
//! - [`prune`]: applies retention.
//! - [`status`]: summarizes the backups for `list`.
//! - [`change_log`], [`logbook`]: the change log and the logbook on disk.
//! - [`timeline`]: assigns backups and segments to incarnations, and resolves times to revisions.
//! - [`transfer`]: sends a backup to another machine or a volume.

pub mod change_log;
pub mod directory;
pub mod logbook;
pub mod prune;
pub mod status;
pub mod timeline;
pub mod transfer;
pub mod verify;
