//! Files, and the disks below them.
//!
//! - `hanging`: work on a disk that may hang.
//! - [`durable_file`]: durable changes to files.
//! - [`local_file`]: a regular file, opened for reading. [`device_file`]: one that is read from the device.
//! - [`hidden_dir`]: directories for what is on its way.
//! - `scratch_file`: temporary files. `size`: sizes in messages.

pub mod device_file;
pub mod durable_file;
mod hanging;
pub mod hidden_dir;
pub mod local_file;
pub mod random;
pub(crate) mod scratch_file;
pub(crate) mod size;

pub(crate) use hanging::HANGS_AFTER;
pub use hanging::{Disk, DiskHangs, run_without_runtime};
