//! Implements `space`, which reports etcd's space usage and recovers from a NOSPACE alarm.
//!
//! - `on_node`: `etcd-lifeboat space`.
//! - `kubectl_plugin`: `kubectl lifeboat space`, which runs that command in a backup server pod.
//! - `flags`, `report`: their shared flags and output.
//! - `object_deletion`: the prompt and progress of `--delete`.

mod flags;
#[cfg(feature = "kubernetes")]
pub(crate) mod kubectl_plugin;
#[cfg(feature = "kubernetes")]
mod object_deletion;
mod on_node;
mod report;

pub(crate) use on_node::{Args, run};
