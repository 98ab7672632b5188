//! Runs a real kubeadm cluster on the host, with each node's kubelet, containerd and static pods in
//! their own namespaces.
//!
//! The host's network, settings and directories are not changed, and nodes share a private network.
//! Everything stops with the process that started it, even if that is killed.
//!
//! Nodes overlay the host's `/usr`, so no OS image is needed. The kubelet sets three kernel-wide
//! sysctls, which are replaced with plain files in a node.

pub mod cgroups;
mod cluster;
mod disk;
mod faults;
mod image;
pub mod kit;
mod kubeadm;
mod missing;
mod network;
mod node;

pub use cluster::{CLUSTER_DIR_PREFIX, KubeadmCluster, KubeadmOptions, command_in_network};
pub use disk::NodeFilesystem;
pub use image::{ImageContent, with_libraries, write_image};
pub use kit::NodeKit;
pub use missing::missing_prerequisite;
pub use network::MAX_NODES;
pub use node::RealNode;
