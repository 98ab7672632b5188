//! Keeps commands within the memory limit that they share with a server in its container.
//!
//! - `cgroup`: reads the limit and each process's usage.
//! - `guard`: queues, limits and aborts commands.

mod cgroup;
mod guard;

pub use guard::{
    CommandKeepalive, MemoryClass, MemoryError, MemoryPermit, OutOfMemory, PROGRESS_PREFIX,
    acquire_permit, install_guard,
};
