//! Parses the table of what each Kubernetes and etcd release removes, which `cargo xtask upgrades`
//! generates from their sources.

use crate::version::EtcdVersion;
use std::collections::HashMap;
use std::sync::LazyLock;

const TABLE: &str = include_str!("releases.txt");

/// A version of a kind that newer API servers cannot decode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct UndecodableVersion {
    /// The first minor release that cannot decode it.
    pub(crate) since: u32,
    /// Whether no API server can migrate it to a version that the next one decodes.
    pub(crate) is_lost: bool,
}

/// A feature gate that is locked to one value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LockedGate {
    pub(crate) since: u32,
    pub(crate) value: bool,
}

#[derive(Debug, Default)]
pub(crate) struct ReleaseTable {
    /// The latest minor release in the table.
    pub(crate) newest: u32,
    /// kubeadm's etcd version, by minor release.
    pub(crate) etcd: HashMap<u32, EtcdVersion>,
    /// By version and kind: `scheduling.k8s.io/v1alpha1 PriorityClass`.
    pub(crate) unreadable: HashMap<&'static str, UndecodableVersion>,
    pub(crate) unserved: HashMap<&'static str, u32>,
    /// API versions that were removed entirely, such as `scheduling.k8s.io/v1alpha1`.
    pub(crate) versions: HashMap<&'static str, u32>,
    /// The minor release that removed each feature gate.
    pub(crate) gates: HashMap<&'static str, u32>,
    pub(crate) locked: HashMap<&'static str, LockedGate>,
    /// By name and component: `cloud-config kubelet`.
    pub(crate) flags: HashMap<&'static str, u32>,
    pub(crate) etcd_flags: HashMap<&'static str, (u32, u32)>,
}

pub(crate) fn releases() -> &'static ReleaseTable {
    static ALL: LazyLock<ReleaseTable> = LazyLock::new(|| {
        let mut table = ReleaseTable::default();
        for line in TABLE.lines() {
            // The test below checks that every line parses.
            let _ = table.parse_line(line);
        }
        table
    });
    &ALL
}

impl ReleaseTable {
    fn parse_line(&mut self, line: &'static str) -> Option<()> {
        if line.starts_with('#') {
            return Some(());
        }
        let (kind, rest) = line.split_once(' ')?;
        let (release, rest) = rest.split_once(' ').unwrap_or((rest, ""));
        let (major, minor) = release.split_once('.')?;
        let minor: u32 = minor.parse().ok()?;
        match kind {
            "newest" => self.newest = minor,
            "etcd" => drop(self.etcd.insert(minor, EtcdVersion::parse(rest)?)),
            "unreadable" => {
                let lost = rest.strip_suffix(" delete");
                let unreadable = UndecodableVersion {
                    since: minor,
                    is_lost: lost.is_some(),
                };
                self.unreadable.insert(lost.unwrap_or(rest), unreadable);
            }
            "unserved" => drop(self.unserved.insert(rest, minor)),
            "version" => drop(self.versions.insert(rest, minor)),
            "gate" => drop(self.gates.insert(rest, minor)),
            "locked" => {
                let (gate, value) = rest.split_once(' ')?;
                let value = value.parse().ok()?;
                self.locked.insert(
                    gate,
                    LockedGate {
                        since: minor,
                        value,
                    },
                );
            }
            "flag" => drop(self.flags.insert(rest, minor)),
            "etcd-flag" => {
                let release = (major.parse().ok()?, minor);
                self.etcd_flags.insert(rest, release);
            }
            _ => return None,
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_parses_and_has_known_removals() {
        let mut table = ReleaseTable::default();
        for line in TABLE.lines() {
            assert!(table.parse_line(line).is_some(), "{line}");
        }
        assert!(table.newest >= 37 && table.etcd.contains_key(&table.newest));
        // kubernetes/kubernetes#142395, and `CHANGELOG/CHANGELOG-1.37.md`.
        let old = table.unreadable["scheduling.k8s.io/v1alpha1 PriorityClass"];
        assert!(old.since == 36 && !old.is_lost);
        assert!(table.unreadable["scheduling.k8s.io/v1alpha2 Workload"].is_lost);
        assert_eq!(table.unserved["networking.k8s.io/v1beta1 ServiceCIDR"], 37);
        assert_eq!(table.flags["pod-infra-container-image kubelet"], 35);
        // The kubelet kept this flag longer than the API server.
        assert_eq!(table.flags["cloud-config kube-apiserver"], 33);
        assert_eq!(table.flags["cloud-config kubelet"], 34);
        assert_eq!(table.gates["SidecarContainers"], 37);
        assert!(!table.locked["GitRepoVolumeDriver"].value);
        assert_eq!(
            table.etcd_flags["experimental-initial-corrupt-check"],
            (3, 7)
        );
        // Kinds and flags that every cluster uses are never listed as removed.
        for kept in ["v1 Pod", "apps/v1 Deployment", "v1 ConfigMap"] {
            assert!(!table.unreadable.contains_key(kept) && !table.unserved.contains_key(kept));
        }
        for kept in [
            "etcd-servers",
            "authorization-mode",
            "feature-gates",
            "config",
        ] {
            let is_gone = |flag: &&str| flag.split(' ').next() == Some(kept);
            assert!(!table.flags.keys().any(is_gone), "{kept}");
        }
    }
}
