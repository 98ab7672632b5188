//! The node around an etcd member.
//!
//! - [`host_root`]: its files, whose root directory can be mounted elsewhere.
//! - [`own_address`]: which addresses are its own.
//! - [`certificates`]: whether clients accept its certificates.
//! - [`api_server`]: whether its API server serves.
//! - [`static_resources`]: the archive of its control-plane files.

pub mod addresses;
pub mod api_server_health;
pub mod certificates;
pub mod control_plane_archive;
pub mod host_root;
