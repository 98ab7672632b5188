//! How full etcd is, and the way out when it is full.
//!
//! - `flags`: what a person allows. `report`: what a person sees.
//! - `deletion`: deletes objects that do not fit any more. `local_api_server`: its client on a node.
//! - `on_node`: `etcd-lifeboat space`. `in_cluster`: `kubectl lifeboat space`, which runs the same command in the pod of a backup server.

#[cfg(feature = "kubernetes")]
mod deletion;
mod flags;
#[cfg(feature = "kubernetes")]
pub(crate) mod in_cluster;
#[cfg(feature = "kubernetes")]
mod local_api_server;
mod on_node;
mod report;

pub(crate) use on_node::{Args, run};
