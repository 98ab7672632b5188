//! Reads the files, addresses and certificates of the node on which an etcd member runs, and limits
//! this process's memory, system calls and file access.

pub mod api_server_client;
pub mod api_server_health;
pub mod archived_node;
pub mod certificate_check;
pub mod control_plane_archive;
pub mod host_root;
pub mod local_address;
pub mod memory_guard;
pub mod pki;

pub use os::sandbox;
