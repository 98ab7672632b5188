//! Reads the node on which an etcd member runs.
//!
//! - [`host_root`]: the node's files, whose root directory can be mounted elsewhere.
//! - [`local_address`]: which addresses belong to the node.
//! - [`certificate_check`]: whether clients will accept its certificates.
//! - [`api_server_health`]: whether its API server is serving.
//! - [`control_plane_archive`]: the archive of its control-plane files.
//! - [`memory_guard`], [`sandbox`]: limit this process's memory, system calls and file access.

pub mod api_server_health;
pub mod certificate_check;
pub mod control_plane_archive;
pub mod host_root;
pub mod local_address;
pub mod memory_guard;
pub mod sandbox;
