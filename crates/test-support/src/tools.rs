//! Locates the third-party tools that tests use. `cargo xtask kubernetes` installs them.

use std::path::PathBuf;

/// The server for a simulated kubelet's logs and exec.
pub const STREAMS: &str = "kubelet-streams";
pub const HELM: &str = "helm";
pub const PROVISIONER: &str = "local-path-provisioner";
pub const REGISTRY: &str = "docker-registry";
/// The validator for kubectl plugin manifests.
pub const KREW: &str = "validate-krew-manifest";
/// The validator for OperatorHub bundles.
pub const OPERATORHUB: &str = "operator-verify";
/// An S3 server with versioning and object lock.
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
