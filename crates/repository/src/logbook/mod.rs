//! The logbook: what has happened to the backups and the etcd of a node, for 13 months. `docs/reference/backup-format.md` has the format.
//!
//! A line is written when something happens. Of each finished day one line stays, so the size has a limit whatever happens how often.
//!
//! - [`event`]: what a line can say.
//! - [`resource_sizes`]: how much of etcd each resource has.
//! - [`daily_summary`]: all lines of a day as one.
//! - [`mod@format`]: the file, as lines and as days.

pub mod event;

pub use daily_summary::Day;
pub use event::{At, Event};

pub mod daily_summary;
pub mod file;
pub mod format;
pub mod resource_sizes;
#[cfg(test)]
mod tests;
