//! Decisions about a node's backups, as pure functions: no disk, no network, no clock. The current time is an
//! argument.
//!
//! - [`agenda`]: whether a run is due now, even if the clock is set.
//! - [`copies`]: which backups are copied to a second place.
//! - [`copy_schedule`]: when a copy outside of the node is due.
//! - [`cron`]: when a backup is due.
//! - [`freshness`]: whether backups are stale, by their schedule.
//! - [`platform`]: where a node's etcd, its certificates and its files are.
//! - [`turns`]: in which order the members of a cluster make their backups.
//! - [`restore`]: which cluster begins from a snapshot, with which ids, at which revision.
//! - [`lives`]: which backups are of the same life of a cluster.
//! - [`retention`]: which backups are kept.
//! - [`history`]: which of them stay longer, one an hour and one a day.
//! - [`reason`]: why a run made no backup, as one word.
//! - [`hex`]: bytes as text.
//! - [`logbook`]: what has happened to the backups and the etcd of a node, for 13 months.
//! - [`moment`]: times in the past, as people write them.
//! - [`printable`]: text that is safe to print.
//! - [`record`]: the record of a backup.
//! - [`space`]: what lets a full etcd take writes again.

pub mod failure_reason;
pub mod incarnation;
pub mod metadata;
pub mod point_in_time;
pub mod quota;
pub mod retention;
pub mod schedule;
pub mod scrub;
pub mod selection;
