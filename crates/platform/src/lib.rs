//! Detects a node's platform and etcd from the node's files, so that neither has to be configured.
//!
//! Platforms are tried in a fixed order. If one is recognized but incomplete, detection fails with
//! an error that names what is missing, because a wrong guess is worse than a clear message. All
//! paths are absolute paths on the node, read through [`NodeFiles`].
//!
//! Discovery, the operator, the admission policies and `cluster-restore` share one platform table,
//! so a new platform needs only an entry and a fixture tree in `test-support`.
//!
//! - `platform_table`: the platform table and entry points. Each platform has its own module.
//! - `located_etcd`: the detection result and its errors.
//! - `host_mounts`: the host paths that pods mount.
//! - [`control_plane`]: how each control-plane component is started.
//! - [`join_settings`]: the settings that an empty member needs to join a cluster.
//! - [`etcd_version`]: which etcd versions can open a database.

mod api_server_files;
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
mod systemd_etcd;
mod systemd_unit;
mod talos;

pub use additional_etcds::AdditionalEtcd;
pub use host_mounts::{EtcdFileOwner, HostMount, NodeFileLayout, UnknownNodeLayout};
pub use located_etcd::{LocatedEtcd, Platform, PlatformError};
pub use node_files::{InvalidComponentConfig, NodeFiles};
pub use platform_table::{
    PlatformHints, RestoreMethod, detect_cluster_platform, locate_etcd, locate_member,
};

mod additional_etcds;
mod etcd_from_api_server;
mod etcd_settings;
pub mod etcd_version;
mod host_mounts;
pub mod join_settings;
mod located_etcd;
mod platform_table;
#[cfg(test)]
mod tests;
