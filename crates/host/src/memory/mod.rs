//! Keeps commands within the memory limit that they share with a server in its container.

mod cgroup;
mod guard;

pub use guard::{
    MemoryError, OutOfMemory, PROGRESS_PREFIX, Progress, Turn, Weight, enter, take_turn,
};
