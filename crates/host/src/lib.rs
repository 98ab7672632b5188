//! Reads the node on which an etcd member runs.
//!
//! - [`host_root`]: the node's files, whose root directory can be mounted elsewhere.
//! - [`addresses`]: which addresses belong to the node.
//! - [`certificates`]: whether clients will accept its certificates.
//! - [`api_server_health`]: whether its API server is serving.
//! - [`control_plane_archive`]: the archive of its control-plane files.
//! - [`memory`], [`sandbox`]: limit this process's memory, system calls and file access.

pub mod addresses;
pub mod api_server_health;
pub mod certificates;
pub mod control_plane_archive;
pub mod host_root;
pub mod memory;
pub mod sandbox;
