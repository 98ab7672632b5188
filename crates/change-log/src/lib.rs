//! The change log: every change of every key, as etcd stored it, on the disk of the node.
//!
//! etcd keeps each version of a key until a compaction, and the API server compacts every five minutes. A program that reads the newest changes
//! often enough has the whole history. This crate has the format, and reads and writes it; others open the files. `docs/reference/backup-format.md` describes the format
//! byte by byte.
//!
//! - [`Database`], [`Start`]: the newest changes of a database. [`places`]: where the record from before a change is.
//! - [`WatchBatch`], [`Continuity`]: the same changes from the events of a watch.
//! - [`Segment`], [`merge`]: a part of the log, and several as one.
//! - [`History`]: what the log knows about a key.
//! - [`Changes`]: what leads from a database to a later revision. [`known_to`]: up to which one.
//! - [`plan`]: which segments are merged, thinned and removed. [`Limits`]: how much of the disk all of them can have.

mod batch;
mod build_places;
mod changes;
mod database;
mod error;
mod head;
mod history;
mod limits;
mod marks;
mod merged;
mod name;
pub mod places;
pub mod plan;
mod position;
mod reach;
mod record;
mod same_past;
mod segment;
mod taking;
mod watch;
mod window;
mod writer;

pub use batch::Writing;
pub use build_places::build_places;
pub use changes::{Changes, ChangesError};
pub use database::{Database, EdgeError};
pub use error::SegmentError;
pub use head::{Head, LastRecord, Mark, Progress};
pub use history::{Around, History, State, Version};
pub use limits::{Limits, limit_now};
pub use merged::{InSegment, MergeError, Merged, merge};
pub use name::{Life, NotASegment, SegmentName};
pub use position::{NotAPosition, Position};
pub use reach::known_to;
pub use record::{Kind, MAX_RECORD_BYTES, Record};
pub use same_past::has_same_past;
pub use segment::{Records, Segment};
pub use taking::Start;
pub use watch::{
    Continuity, Discontinuity, InvalidEvent, WatchBatch, WatchResponse, WatchedChange,
};
pub use writer::SegmentWriter;
