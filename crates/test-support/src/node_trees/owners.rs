//! Sets the ownership of a node's files.
//!
//! Root without capabilities, as in a pod, can read only its own files and those readable by its
//! group or by everyone.

use super::NodeTreeKind;
use std::os::unix::fs::{PermissionsExt, lchown};
use std::path::Path;

/// The UID and GID of `etcd` on a node, unused on the host.
pub const ETCD: u32 = 52034;
const ROOT: u32 = 0;

/// A path that belongs to the `etcd` user.
struct EtcdOwnedPath {
    path: &'static str,
    group: u32,
    /// The mode of the path itself, not of its contents.
    mode: Option<u32>,
}

const fn of_etcd(path: &'static str, group: u32, mode: Option<u32>) -> EtcdOwnedPath {
    EtcdOwnedPath { path, group, mode }
}

impl NodeTreeKind {
    /// Returns the paths that `etcd` owns recursively.
    fn of_etcd(self) -> &'static [EtcdOwnedPath] {
        const KUBESPRAY_KUBEADM: [EtcdOwnedPath; 1] = [of_etcd("/var/lib/etcd", ETCD, Some(0o700))];
        const KUBESPRAY: [EtcdOwnedPath; 2] = [
            of_etcd("/etc/ssl/etcd/ssl", ROOT, Some(0o700)),
            of_etcd("/var/lib/etcd", ROOT, Some(0o700)),
        ];
        // rancher/rke2: `pkg/executor/staticpod/staticpod.go`, `chownr`.
        const RKE2_HARDENED: [EtcdOwnedPath; 4] = [
            of_etcd("/var/lib/rancher/rke2/server/db/etcd", ETCD, Some(0o700)),
            of_etcd(
                "/var/lib/rancher/rke2/server/tls/etcd/server-ca.crt",
                ETCD,
                None,
            ),
            of_etcd(
                "/var/lib/rancher/rke2/server/tls/etcd/server-client.crt",
                ETCD,
                None,
            ),
            of_etcd(
                "/var/lib/rancher/rke2/server/tls/etcd/server-client.key",
                ETCD,
                None,
            ),
        ];
        const K0S: [EtcdOwnedPath; 4] = [
            of_etcd("/var/lib/k0s/etcd", ROOT, Some(0o700)),
            of_etcd("/var/lib/k0s/pki/etcd", ROOT, Some(0o711)),
            of_etcd("/var/lib/k0s/pki/apiserver-etcd-client.crt", ROOT, None),
            of_etcd("/var/lib/k0s/pki/apiserver-etcd-client.key", ROOT, None),
        ];
        const TALOS: [EtcdOwnedPath; 2] = [
            of_etcd("/system/secrets/etcd", ETCD, Some(0o700)),
            of_etcd("/var/lib/etcd", ETCD, Some(0o700)),
        ];
        match self {
            NodeTreeKind::KubesprayKubeadm => &KUBESPRAY_KUBEADM,
            NodeTreeKind::Kubespray | NodeTreeKind::KubesprayWithoutEtcd => &KUBESPRAY,
            NodeTreeKind::Rke2Hardened => &RKE2_HARDENED,
            NodeTreeKind::K0s => &K0S,
            NodeTreeKind::Talos => &TALOS,
            _ => &[],
        }
    }

    /// Applies the ownership and mode changes that the platform makes whenever it starts etcd.
    ///
    /// Ownership is unchanged unless the test runs as root.
    pub fn apply_startup_permissions(self, root: &Path) {
        let place = |path: &str| root.join(path.trim_start_matches('/'));
        for owned in self.of_etcd() {
            let path = place(owned.path);
            give(&path, owned.group);
            if let (Some(mode), true) = (owned.mode, path.exists()) {
                std::fs::set_permissions(&path, PermissionsExt::from_mode(mode)).unwrap();
            }
        }
        // kubernetes-sigs/kubespray: `roles/etcd/tasks/refresh_config.yml`. Ansible writes a new
        // file and renames it.
        let settings = place("/etc/etcd.env");
        if self == NodeTreeKind::Kubespray {
            let new = place("/etc/.etcd.env");
            std::fs::copy(&settings, &new).unwrap();
            std::fs::rename(new, settings).unwrap();
        }
        // openshift/cluster-etcd-operator: `bindata/etcd/pod.gotpl.yaml`, the container `setup`.
        let backups = place("/var/lib/etcd-auto-backup");
        let closes = matches!(
            self,
            NodeTreeKind::OpenShift | NodeTreeKind::OpenShiftWithFencing
        );
        if closes && backups.exists() {
            std::fs::set_permissions(backups, PermissionsExt::from_mode(0o600)).unwrap();
        }
    }
}

/// Recursively changes the owner to `etcd`, ignoring files that disappear.
fn give(path: &Path, group: u32) {
    let _ = lchown(path, Some(ETCD), Some(group));
    if path.is_symlink() {
        return;
    }
    for entry in std::fs::read_dir(path).into_iter().flatten().flatten() {
        give(&entry.path(), group);
    }
}
