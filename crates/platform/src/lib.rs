//! Detects a node's platform and etcd from the node's files, so that neither has to be configured.
//!
//! Platforms are tried in a fixed order. If one is recognized but incomplete, detection fails with
//! an error that names what is missing, because a wrong guess is worse than a clear message. All
//! paths are absolute paths on the node, read through [`NodeFiles`].
//!
//! Discovery, the operator, the admission policies and `cluster-restore` share one platform table,
//! so a new platform needs only an entry and a fixture tree in `test-support`.

mod additional_etcds;
mod api_server_files;
pub mod control_plane;
pub mod environment_file;
mod etcd_from_api_server;
mod etcd_settings;
pub mod etcd_version;
mod host_mounts;
pub mod join_settings;
mod k0s;
mod kops;
pub mod kubeadm;
mod located_etcd;
pub mod microshift;
mod node_files;
mod openshift;
mod platform_table;
pub mod rancher;
pub mod relocation;
mod static_pod;
mod systemd_etcd;
mod systemd_unit;
mod talos;
#[cfg(test)]
mod tests;

pub use additional_etcds::AdditionalEtcd;
pub use api_server_files::{api_server_encryption_file, api_server_input_files};
pub use host_mounts::{EtcdFileOwner, HostMount, NodeFileLayout, UnknownNodeLayout};
pub use located_etcd::{LocatedEtcd, Platform, PlatformError};
pub use node_files::{InvalidComponentConfig, NodeFiles};
pub use platform_table::{
    PlatformHints, RestoreMethod, detect_cluster_platform, locate_etcd, locate_member,
};
