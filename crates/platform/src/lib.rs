//! Finds a node's etcd from the node's own files, so that it need not be configured.
//!
//! `discovery` has the table of the platforms. All paths are the node's own, and absolute.
//!
//! The platforms are tried in a fixed order. An incomplete one is an error that names what is missing, and no reason to try the next one: a
//! wrong guess is worse than a clear message.

mod api_server;
pub mod control_plane;
pub mod environment_file;
mod k0s;
mod kops;
pub mod kubeadm;
pub mod microshift;
mod node_files;
mod openshift;
pub mod rancher;
mod static_pod;
mod systemd;
mod systemd_unit;
mod talos;

pub use additional_etcds::OtherEtcd;
pub use host_mounts::{Mount, NodeLayout, Owner};
pub use located_etcd::{FoundEtcd, Platform, PlatformError};
pub use node_files::NodeFiles;
pub use platforms::{ClusterSigns, RestoredBy, find, find_member, of_cluster};

mod additional_etcds;
mod api_server_flags;
mod etcd_settings;
pub mod etcd_version;
mod host_mounts;
pub mod join_settings;
mod located_etcd;
mod platforms;
#[cfg(test)]
mod tests;
