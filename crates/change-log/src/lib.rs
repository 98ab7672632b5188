//! The change log: every change of every key, as etcd stored it, on the disk of the node.
//!
//! etcd keeps each version of a key until a compaction, and the API server compacts every five minutes. A program that reads the newest changes
//! often enough has the whole history. This crate has the format, and reads and writes it; others open the files. `docs/reference/backup-format.md` describes the format
//! byte by byte.
//!
//! - [`Database`], [`Start`]: the newest changes of a database. [`key_index`]: where the record from before a change is.
//! - [`WatchBatch`], [`Continuity`]: the same changes from the events of a watch.
//! - [`Segment`], [`merge`]: a part of the log, and several as one.
//! - [`History`]: what the log knows about a key.
//! - [`Changes`]: what leads from a database to a later revision. [`known_to`]: up to which one.
//! - [`compaction`]: which segments are merged, thinned and removed. [`Limits`]: how much of the disk all of them can have.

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
