//! Places backups and change log segments on one timeline, for all code that reads or restores past
//! states.
//!
//! An incarnation is one history of changes. It ends when etcd is reset or restored. The cluster ID
//! often stays the same and revisions can repeat, so every backup, segment and [`TimelinePoint`] belongs
//! to an incarnation.

mod incarnation;
mod incarnation_matching;
mod load;
pub mod object_timestamps;
mod point_in_time;
pub mod time_lookup;

pub use incarnation::{IncarnationSpan, TimelineBackup, TimelinePoint};
pub use load::{Timeline, TimelineError};
pub use point_in_time::{BEFORE_DELETION, PointInTime};
pub use time_lookup::{UnknownStateReason, UnwatchedPeriod};
