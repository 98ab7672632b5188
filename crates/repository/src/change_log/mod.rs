//! Stores a repository's change log on disk. A change log failure never fails a backup.
//!
//! - `directory`: lists segments; [`ChangeLog::history`] reads them.
//! - `writer`, `append`: write segments from a snapshot or a watch.
//! - `ingest`: feeds backups into the log.
//! - `maintenance`, `disk_budget`: merge, thin and remove segments within a size limit.
//! - `corruption`: quarantines unreadable segments.
//! - `sync_request`: lets a command ask the server for the newest changes.
//! - `events`: notifications for the user.

pub mod append;
mod corruption;
mod directory;
mod disk_budget;
mod error;
mod events;
mod ingest;
pub mod maintenance;
mod sync_request;
pub mod writer;

pub use directory::{ChangeLog, Reach};
pub use error::ChangeLogError;
pub use events::ChangeLogEvent;
pub use ingest::{read_backup, taken_at, tidy};

pub use sync_request::{ANSWER_WITHIN, Newest, Wishes};
pub use writer::{Reading, Staged, Taken, Writer};
