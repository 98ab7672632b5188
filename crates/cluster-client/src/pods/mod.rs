//! Finds the pods of backup servers and explains why a pod is not running.

pub(crate) mod events;
pub mod exec;
pub mod hold;
pub mod problems;
pub mod remote_process;
pub mod servers;
