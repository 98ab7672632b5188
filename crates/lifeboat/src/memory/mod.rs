//! The memory limit that commands share with a server in its container.

mod cgroup;
mod guard;

pub(crate) use guard::{Weight, enter, take_turn};
