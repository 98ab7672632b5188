//! Records 13 months of events about a node's backups and etcd, in the format that
//! `docs/reference/backup-format.md` describes.
//!
//! Each event is one line. Each finished day is folded into a single line, which bounds the size.

pub mod audit;
pub mod cadence;
pub mod daily_summary;
pub mod drill_event;
pub mod event;
pub mod file;
pub mod format;
pub mod resource_sizes;
#[cfg(test)]
mod tests;

pub use daily_summary::DailySummary;
pub use event::{LogbookEvent, Timestamped};
