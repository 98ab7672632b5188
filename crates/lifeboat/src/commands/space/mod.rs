//! Implements `space`, which reports etcd's space usage and recovers from a NOSPACE alarm.
//!
//! - `on_node`: `etcd-lifeboat space`.
//! - `in_cluster`: `kubectl lifeboat space`, which runs that command in a backup server pod.
//! - `flags`, `report`: their shared flags and output.
//! - `deletion`: the prompt and progress of `--delete`.

#[cfg(feature = "kubernetes")]
mod deletion;
mod flags;
#[cfg(feature = "kubernetes")]
pub(crate) mod in_cluster;
mod on_node;
mod report;

pub(crate) use on_node::{Args, run};
