//! Describes an upgrade: its current and target versions of Kubernetes and etcd.

use crate::release_removals::releases;
use crate::version::{EtcdVersion, KubernetesVersion};

/// The Kubernetes distribution, as detected from the cluster's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Distribution {
    Kubeadm {
        /// Whether kubeadm also manages etcd.
        has_etcd: bool,
    },
    K3s,
    Rke2,
    OpenShift,
    Other,
}

/// Whether an upgrade installs a given etcd minor release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InstallsEtcd {
    Yes,
    No,
    /// The target's etcd version is unknown.
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Upgrade {
    pub(crate) distribution: Distribution,
    pub(crate) from: KubernetesVersion,
    pub(crate) to: KubernetesVersion,
    /// The minor release of the oldest kubelet, which often lags the control plane.
    pub(crate) oldest_kubelet: u32,
    pub(crate) etcd: Option<EtcdVersion>,
    /// The etcd minor release after the upgrade.
    pub(crate) next_etcd: Option<(u32, u32)>,
}

impl Upgrade {
    /// Returns whether the upgrade installs a minor release, as its target or an intermediate step.
    pub(crate) fn crosses(&self, minor: u32) -> bool {
        self.from.minor < minor && minor <= self.to.minor
    }

    /// Like `crosses`, but starting from the oldest kubelet.
    pub(crate) fn kubelet_crosses(&self, minor: u32) -> bool {
        self.oldest_kubelet < minor && minor <= self.to.minor
    }

    pub(crate) fn installs_etcd(&self, minor: (u32, u32)) -> InstallsEtcd {
        match (self.etcd.map(EtcdVersion::minor), self.next_etcd) {
            (Some(now), Some(next)) if now < minor && minor <= next => InstallsEtcd::Yes,
            (Some(now), None) if now < minor => InstallsEtcd::Unknown,
            _ => InstallsEtcd::No,
        }
    }
}

/// Returns the etcd minor release that ships with a Kubernetes version, if known.
pub(crate) fn bundled_etcd(
    distribution: Distribution,
    version: KubernetesVersion,
) -> Option<(u32, u32)> {
    match distribution {
        Distribution::Kubeadm { has_etcd: true } => {
            let etcd = releases().etcd.get(&version.minor)?;
            Some(etcd.minor())
        }
        // rancher/rke2-docs and k3s-io/docs: the tables of `docs/release-notes`.
        Distribution::K3s | Distribution::Rke2 => {
            const FIRST_PATCH_WITH_3_6: u32 = 11;
            let patch = version.patch.unwrap_or(u32::MAX);
            Some(match version.minor {
                37.. => (3, 7),
                34.. => (3, 6),
                33 if patch >= FIRST_PATCH_WITH_3_6 => (3, 6),
                _ => (3, 5),
            })
        }
        // openshift/etcd: `api/version/version.go` in the branches up to 5.1.
        Distribution::OpenShift => match version.minor {
            ..34 => Some((3, 5)),
            34..=37 => Some((3, 6)),
            _ => None,
        },
        Distribution::Kubeadm { has_etcd: false } | Distribution::Other => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bundled_etcd_depends_on_distribution_and_patch() {
        let kubeadm = |has_etcd| Distribution::Kubeadm { has_etcd };
        for (distribution, version, etcd) in [
            (kubeadm(true), "1.33", Some((3, 5))),
            (kubeadm(true), "1.34.1", Some((3, 6))),
            (kubeadm(true), "1.37", Some((3, 7))),
            (kubeadm(true), "1.99", None),
            (kubeadm(false), "1.37", None),
            (Distribution::Rke2, "v1.33.9+rke2r1", Some((3, 5))),
            (Distribution::Rke2, "v1.33.11+rke2r1", Some((3, 6))),
            (Distribution::K3s, "1.33", Some((3, 6))),
            (Distribution::K3s, "1.37", Some((3, 7))),
            (Distribution::OpenShift, "4.20", Some((3, 5))),
            (Distribution::OpenShift, "4.21", Some((3, 6))),
            (Distribution::Other, "1.37", None),
        ] {
            let found = bundled_etcd(distribution, version.parse().unwrap());
            assert_eq!(found, etcd, "{distribution:?} {version}");
        }
    }
}
