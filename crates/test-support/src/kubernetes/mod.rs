//! Runs a real Kubernetes control plane on loopback, with simulated nodes.
//!
//! etcd, kube-apiserver, kube-controller-manager and kube-scheduler are the real binaries. Each
//! node is a Node object, a root directory with kubeadm's layout, a real etcd member, and a
//! simulated kubelet that runs containers as processes.
//!
//! [`cluster`] starts a cluster, [`faults`] breaks it, and [`image`] defines what its pods can run.

pub mod binaries;
pub mod cluster;
pub mod conflict;
mod container;
mod container_status;
pub mod crd;
pub mod examples;
pub mod faults;
pub mod image;
mod kubectl;
mod kubelet;
mod launcher;
mod link;
pub mod network_policy;
mod node;
mod node_context;
mod objects;
pub mod openshift;
mod part;
mod pki;
mod pod;
mod pod_network;
mod volumes;
