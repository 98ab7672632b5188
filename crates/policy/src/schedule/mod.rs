//! Decides when backups, uploads and defragmentation are due, and when backups are stale.

pub mod cron;
pub mod defrag_window;
pub mod freshness;
pub mod scheduler;
pub mod stagger;
pub mod uploads;
