//! Finds the pods of backup servers and explains why a pod is not running.

pub(crate) mod events;
pub mod problems;
pub mod servers;
