//! Reads and writes the change log, an on-disk record of every change to every key.
//!
//! etcd keeps each version of a key until it is compacted, which the API server does every five
//! minutes, so reading the newest changes often enough captures the complete history. This crate
//! implements the format (see `docs/reference/backup-format.md`); callers open the files.
//!
//! - [`Database`], [`Start`]: ingest the newest changes of a database.
//! - [`WatchBatch`], [`Continuity`]: ingest the same changes from a watch.
//! - [`key_index`]: finds the record that a change replaced.
//! - [`Segment`], [`merge`]: read and merge the files of the log.
//! - [`History`]: queries the versions of keys.
//! - [`Changes`], [`known_to`]: roll a database forward to a later revision.
//! - [`compaction`], [`Limits`]: decide what to merge, thin and remove, and the disk budget.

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
mod marks;
mod merged_segments;
mod position;
mod record;
mod replay;
mod same_history;
mod segment;
mod segment_header;
mod segment_name;
mod watch;
mod writer;

pub use batch::Writing;
pub use coverage::known_to;
pub use database::{Database, EdgeError};
pub use disk_budget::{Limits, limit_now};
pub use error::SegmentError;
pub use history::{Around, History, State, Version};
pub use index_builder::build_places;
pub use ingest::Start;
pub use merged_segments::{InSegment, MergeError, Merged, merge};
pub use position::{NotAPosition, Position};
pub use record::{Kind, MAX_RECORD_BYTES, Record};
pub use replay::{Changes, ChangesError};
pub use same_history::has_same_past;
pub use segment::{Records, Segment};
pub use segment_header::{Head, LastRecord, Mark, Progress};
pub use segment_name::{IncarnationId, NotASegment, SegmentName};
pub use watch::{
    Continuity, Discontinuity, InvalidEvent, WatchBatch, WatchResponse, WatchedChange,
};
pub use writer::SegmentWriter;
