//! Provides file I/O that tolerates crashes and hung disks.

pub mod direct_read;
pub mod durable_file;
pub mod progress;
pub mod random;
pub mod regular_file;
pub mod scratch_file;
pub mod staging_dir;
pub mod watchdog;

pub use watchdog::{DiskHangError, DiskWatchdog, run_without_runtime};
