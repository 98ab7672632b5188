//! Provides the code that the development tasks share.
//!
//! Tasks that need the Kubernetes libraries are in `xtask-cluster`, which is only built on demand.

pub mod command;
pub mod etcd;
