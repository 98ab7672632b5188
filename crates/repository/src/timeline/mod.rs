//! Which life of the cluster, and which moment of it: decided here, for all that read the past or restore it.
//!
//! A life is one history of changes. It ends when etcd begins again, with nothing or with older data. The ID of the cluster often stays the same then, and
//! revisions can repeat. So each backup and each part of the change log belongs to a life, and a [`Moment`] names its life.
//!
//! - `known`: everything on the disk that knows something about the past, by its life.
//! - `life`: its types.
//! - `link`: which parts of the change log are of the same life as which backups.
//! - `text`: a life in words.
//! - `at_time`: from a time to a moment. `exact_time`: more exactly than the log was read.

pub mod at_time;
mod describe;
mod error;
pub mod exact_time;
mod incarnation;
mod segment_links;
mod sources;

pub use at_time::Unrecorded;
pub use error::TimelineError;

pub use incarnation::{KnownBackup, Life, Moment};
pub use sources::Timeline;
