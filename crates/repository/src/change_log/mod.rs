//! Stores a repository's change log on disk. A change log failure never fails a backup.

pub mod append;
mod backup_comparison;
mod backup_continuity;
mod backup_ingest;
pub mod confirmed;
mod disk_budget;
mod error;
mod events;
pub mod maintenance;
mod mismatched;
mod quarantine;
mod segment_files;
mod sync_request;
pub mod withdrawn;
pub mod writer;

pub use backup_comparison::BackupComparison;
pub use backup_ingest::{ingest_backup, run_maintenance, taken_at};
pub use error::ChangeLogError;
pub use events::ChangeLogEvent;
pub use mismatched::MismatchedSegment;
pub use segment_files::{ChangeLog, ChangeLogCoverage};
pub use sync_request::{ChangeLogSyncOutcome, ChangeLogSyncRequests, SYNC_TIMEOUT};
pub use writer::{ChangeLogWriter, IngestSummary, SnapshotClusterAndTime, StagedSegments};
