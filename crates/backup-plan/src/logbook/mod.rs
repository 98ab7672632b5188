//! The logbook: what has happened to the backups and the etcd of a node, for 13 months. `docs/reference/backup-format.md` has the format.
//!
//! A line is written when something happens. Of each finished day one line stays, so the size has a limit whatever happens how often.
//!
//! - [`event`]: what a line can say.
//! - [`sizes`]: how much of etcd each resource has.
//! - [`day`]: all lines of a day as one.
//! - [`text`]: the file, as lines and as days.

pub mod day;
pub mod event;
pub mod sizes;
pub mod text;

pub use day::Day;
pub use event::{At, Event};

#[cfg(test)]
mod tests;
