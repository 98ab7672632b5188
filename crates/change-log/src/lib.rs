//! Reads and writes the change log, an on-disk record of every change to every key.
//!
//! etcd keeps each version of a key until it is compacted, which the API server does every five
//! minutes, so reading the newest changes often enough captures the complete history. This crate
//! implements the format (see `docs/reference/backup-format.md`); callers open the files.

mod change_batch;
mod checkpoint;
pub mod compaction;
mod database_comparison;
mod database_ingest;
mod disk_budget;
mod key_history;
pub mod key_index;
mod key_index_builder;
mod position;
mod record;
mod revision_time_index;
mod roll_forward_changes;
mod same_incarnation;
mod segment_header;
mod segment_merge;
mod segment_name;
mod segment_reader;
mod segment_writer;
mod source_database;
mod watch_ingest;
mod windowed_segment_reader;

pub use change_batch::SegmentWriteOptions;
pub use checkpoint::Checkpoint;
pub use database_comparison::{LogMismatch, SegmentComparison};
pub use database_ingest::IngestStart;
pub use disk_budget::{RollingDiskBudget, budget_for_free_space};
pub use key_history::{KeyVersion, LogHistory, LoggedKeyState};
pub use key_index_builder::build_key_index;
pub use position::{LogPosition, ParsePositionError};
pub use record::{LogRecord, LogRecordKind, MAX_RECORD_BYTES};
pub use revision_time_index::RevisionTimeBounds;
pub use roll_forward_changes::{RollForwardChanges, RollForwardError};
pub use same_incarnation::is_same_incarnation;
pub use segment_header::{LastRecordChecksum, RaftProgress, SegmentHeader, TimestampedRevision};
pub use segment_merge::{MergeError, MultiSegmentCursor, MultiSegmentError, merge, merge_tail};
pub use segment_name::{IncarnationId, ParseSegmentNameError, SegmentName, covered_until};
pub use segment_reader::{Segment, SegmentCursor, SegmentError};
pub use segment_writer::SegmentWriter;
pub use source_database::{IngestError, SourceDatabase};
pub use watch_ingest::{
    Discontinuity, InvalidWatchEvent, WatchBatch, WatchContinuityCheck, WatchResponse,
    WatchedChange,
};
