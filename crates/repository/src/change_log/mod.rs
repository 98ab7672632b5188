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

pub use directory::{ChangeLog, ChangeLogCoverage};
pub use error::ChangeLogError;
pub use events::ChangeLogEvent;
pub use ingest::{ingest_backup, run_maintenance, taken_at};

pub use sync_request::{SYNC_TIMEOUT, SyncOutcome, SyncRequests};
pub use writer::{ChangeLogWriter, IngestSummary, SnapshotOrigin, StagedSegments};
