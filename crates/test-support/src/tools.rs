//! Programs of others that tests use, beside etcd and Kubernetes. `cargo xtask kubernetes` gets them.

use std::path::PathBuf;

/// The program that serves logs and commands for a kubelet.
pub const STREAMS: &str = "kubelet-streams";
/// The package manager.
pub const HELM: &str = "helm";
/// A provisioner of volumes on the disks of nodes.
pub const PROVISIONER: &str = "local-path-provisioner";
/// A registry of images.
pub const REGISTRY: &str = "docker-registry";
/// What checks the manifest of a kubectl plugin.
pub const KREW: &str = "validate-krew-manifest";
/// What checks a bundle for OperatorHub.
pub const OPERATORHUB: &str = "operator-verify";
/// An object store with the protocol of S3, which has versions and locks.
pub const VERSITYGW: &str = "versitygw";
/// The CRDs of the Prometheus operator that our manifests use.
pub const MONITORING_CRDS: &str = "prometheus-operator.yaml";
/// The alerting rules of etcd's monitoring mixin, rendered with its default configuration.
pub const ETCD_ALERTS: &str = "etcd-alerts.json";

/// Path of a tool. The file may be missing.
#[must_use]
pub fn tool(name: &str) -> PathBuf {
    let kubernetes = crate::etcd_binaries::cache_dir().with_file_name("kubernetes");
    kubernetes.join("tools").join(name)
}

/// Path of a tool. If it is missing, skips the test and returns `None`.
#[must_use]
pub fn require_tool(name: &str) -> Option<PathBuf> {
    let place = tool(name);
    if place.is_file() {
        return Some(place);
    }
    crate::requirement::skip(&format!("{name} is not here: run `cargo xtask kubernetes`"));
    None
}
