//! Provides file I/O that tolerates crashes and hung disks.
//!
//! - [`durable_file`]: changes that survive a power failure.
//! - [`regular_file`], [`direct_read`]: reads through and around the page cache.
//! - [`staging_dir`], [`scratch_file`]: staging directories and temporary files.
//! - [`watchdog`]: timeouts for disk operations.
//! - [`progress`]: progress reporting, cancellation and rate limiting.
//! - [`random`]: random bytes for unique names.

pub mod direct_read;
pub mod durable_file;
pub mod progress;
pub mod random;
pub mod regular_file;
pub mod scratch_file;
pub mod staging_dir;
pub mod watchdog;

pub use watchdog::{DiskHangError, DiskWatchdog, run_without_runtime};
