//! Implements `space`, which reports etcd's space usage and recovers from a NOSPACE alarm.
//! `kubectl_plugin` runs the command of `on_node` in a backup server pod.

mod flags;
#[cfg(feature = "kubernetes")]
pub(crate) mod kubectl_plugin;
#[cfg(feature = "kubernetes")]
mod object_deletion;
mod on_node;
mod report;

pub(crate) use on_node::{Args, run};
