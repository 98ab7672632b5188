//! The memory limit that commands share with a server in its container.

mod cgroup;
mod guard;

#[cfg(feature = "kubernetes")]
pub(crate) use guard::PROGRESS_PREFIX;
pub(crate) use guard::{Weight, enter, take_turn};
