//! Reads and writes the change log, an on-disk record of every change to every key.
//!
//! etcd keeps each version of a key until it is compacted, which the API server does every five
//! minutes, so reading the newest changes often enough captures the complete history. This crate
//! implements the format (see `docs/reference/backup-format.md`); callers open the files.
//!
//! - [`SourceDatabase`], [`IngestStart`]: ingest the newest changes of a database.
//! - [`WatchBatch`], [`ContinuityCheck`]: ingest the same changes from a watch.
//! - [`key_index`]: finds the record that a change replaced.
//! - [`Segment`], [`merge`]: read and merge the files of the log.
//! - [`LogHistory`]: queries the versions of keys.
//! - [`RollForwardChanges`], [`covered_until`]: roll a database forward to a later revision.
//! - [`compaction`], [`DailyDiskLimits`]: decide what to merge, thin and remove, and the disk budget.

mod batch;
mod bounded_reader;
pub mod compaction;
mod coverage;
mod database;
mod disk_budget;
mod error;
mod history;
mod index_builder;
mod ingest;
pub mod key_index;
mod merged_segments;
mod position;
mod record;
mod replay;
mod revision_marks;
mod same_incarnation;
mod segment;
mod segment_header;
mod segment_name;
mod watch;
mod writer;

pub use batch::SegmentOptions;
pub use coverage::covered_until;
pub use database::{IngestError, SourceDatabase};
pub use disk_budget::{DailyDiskLimits, budget_for_free_space};
pub use error::SegmentError;
pub use history::{BracketingMarks, KeyVersion, LogHistory, LoggedKeyState};
pub use index_builder::build_key_index;
pub use ingest::IngestStart;
pub use merged_segments::{IndexedSegmentError, MergeError, MergedRecords, merge};
pub use position::{LogPosition, ParsePositionError};
pub use record::{LogRecord, LogRecordKind, MAX_RECORD_BYTES};
pub use replay::{RollForwardChanges, RollForwardError};
pub use same_incarnation::is_same_incarnation;
pub use segment::{Segment, SegmentCursor};
pub use segment_header::{LastRecord, RaftProgress, RevisionMark, SegmentHeader};
pub use segment_name::{IncarnationId, ParseSegmentNameError, SegmentName};
pub use watch::{
    ContinuityCheck, Discontinuity, InvalidEvent, WatchBatch, WatchResponse, WatchedChange,
};
pub use writer::SegmentWriter;
