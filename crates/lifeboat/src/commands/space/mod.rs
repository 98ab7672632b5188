//! How full etcd is, and the way out when it is full.
//!
//! - `flags`: what a person allows. `report`: what a person sees.
//! - `deletion`: confirms and shows the deletion of objects.
//! - `on_node`: `etcd-lifeboat space`. `in_cluster`: `kubectl lifeboat space`, which runs the same command in the pod of a backup server.

#[cfg(feature = "kubernetes")]
mod deletion;
mod flags;
#[cfg(feature = "kubernetes")]
pub(crate) mod in_cluster;
mod on_node;
mod report;

pub(crate) use on_node::{Args, run};
