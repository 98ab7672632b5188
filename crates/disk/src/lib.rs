//! Files, and the disks below them.
//!
//! - `hanging`: work on a disk that may hang.
//! - [`durable_file`]: durable changes to files.
//! - [`local_file`]: a regular file, opened for reading. [`device_file`]: one that is read from the device.
//! - [`hidden_dir`]: directories for what is on its way.
//! - `scratch_file`: temporary files. `size`: sizes in messages.

pub mod direct_read;
pub mod durable_file;
pub mod hidden_dir;
pub mod progress;
pub mod random;
pub mod regular_file;
pub mod scratch_file;
pub mod watchdog;

pub use watchdog::{Disk, DiskHangs, run_without_runtime};
