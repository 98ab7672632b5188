//! Keeps commands within the memory limit that they share with a server in its container.
//!
//! - `cgroup`: reads the limit and each process's usage.
//! - `command_limits`: queues, limits and aborts commands.

mod cgroup;
mod command_limits;

pub use command_limits::{
    ExpectedMemoryUsage, KeepaliveMessage, MemoryGuardError, MemoryPermit, OutOfMemory,
    PROGRESS_PREFIX, acquire_permit, install_guard,
};
