//! Lists the host paths that a pod mounts for each platform's file layout.

use std::fmt;

/// The locations of etcd's files on a node. A pod mounts only what it needs and does not start if a
/// path is missing, so each layout has its own pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeFileLayout {
    /// kubeadm, and others that run etcd as a static pod.
    StaticPod,
    /// `OpenShift`, whose own restore uses nothing outside `/etc/kubernetes`.
    OpenShift,
    /// kubespray, which runs etcd as a service of the node.
    Kubespray,
    /// k3s and RKE2, with files in `/etc/rancher` and `/var/lib/rancher`.
    Rancher,
    /// `MicroShift`, with files in `/etc/microshift` and `/var/lib/microshift`.
    MicroShift,
    /// kOps, with certificates in `/srv/kubernetes`.
    Kops,
    /// kOps on Google's `ContainerOS`, with certificates in `/etc/srv/kubernetes`.
    KopsContainerOs,
    /// k0s, with files in `/var/lib/k0s`.
    K0s,
    /// Talos, with certificates in `/system/secrets/etcd`.
    Talos,
}

/// The owner of etcd's files. Root without capabilities cannot read another user's private files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EtcdFileOwner {
    Root,
    /// A dedicated etcd user.
    EtcdUser,
    /// Root by default, but configurable to be a dedicated etcd user.
    Configurable,
}

/// A host directory or file that a pod mounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostMount {
    pub path: &'static str,
    /// The hostPath type, which must match for the pod to start. Empty if the path need not exist.
    pub kind: &'static str,
    /// Whether the host mounts and unmounts filesystems below the path, which the pod must not pin.
    pub has_mounts: bool,
}

struct LayoutEntry {
    layout: NodeFileLayout,
    name: &'static str,
    mounts: &'static [HostMount],
    owner: EtcdFileOwner,
    /// Describes, for messages, the setups in which root does not own the files.
    read_capability_for: &'static str,
}

const fn directory(path: &'static str) -> HostMount {
    HostMount {
        kind: "Directory",
        ..optional(path)
    }
}

/// Use only for paths that every such node has or may get later, because the container runtime
/// creates a directory if the path is missing.
const fn optional(path: &'static str) -> HostMount {
    HostMount {
        path,
        kind: "",
        has_mounts: false,
    }
}

/// Mounted as a whole, because the container runtime would create directories for missing files.
const KUBELET: HostMount = HostMount {
    has_mounts: true,
    ..optional("/var/lib/kubelet")
};
/// Provides the database file. The pod must start even if the data directory is elsewhere.
const DATA: HostMount = optional("/var/lib/etcd");
const KUBERNETES: HostMount = directory("/etc/kubernetes");

/// All layouts, in the order in which messages list them.
const ENTRIES: [LayoutEntry; 9] = [
    LayoutEntry {
        layout: NodeFileLayout::StaticPod,
        name: "static-pod",
        mounts: &[KUBERNETES, KUBELET, DATA],
        owner: EtcdFileOwner::Configurable,
        read_capability_for: "kubeadm (when installed by kubespray or using the \
         RootlessControlPlane feature gate)",
    },
    LayoutEntry {
        layout: NodeFileLayout::OpenShift,
        name: "openshift",
        mounts: &[KUBERNETES, DATA],
        owner: EtcdFileOwner::Root,
        read_capability_for: "",
    },
    LayoutEntry {
        layout: NodeFileLayout::Kubespray,
        name: "kubespray",
        mounts: &[
            KUBERNETES,
            KUBELET,
            DATA,
            // Only nodes in the `etcd` group have this file. Others get an empty one, because a
            // directory created in its place would stop kubespray from writing it later.
            HostMount {
                kind: "FileOrCreate",
                ..optional("/etc/etcd.env")
            },
            directory("/etc/ssl/etcd"),
        ],
        owner: EtcdFileOwner::EtcdUser,
        read_capability_for: "kubespray with etcd as a systemd service",
    },
    LayoutEntry {
        layout: NodeFileLayout::Rancher,
        name: "rancher",
        // With `data-dir` set, the second path does not exist, and the server explains what to do.
        mounts: &[directory("/etc/rancher"), optional("/var/lib/rancher")],
        owner: EtcdFileOwner::Configurable,
        read_capability_for: "RKE2 with a hardening profile",
    },
    LayoutEntry {
        layout: NodeFileLayout::MicroShift,
        name: "microshift",
        mounts: &[
            directory("/etc/microshift"),
            directory("/var/lib/microshift"),
        ],
        owner: EtcdFileOwner::Root,
        read_capability_for: "",
    },
    LayoutEntry {
        layout: NodeFileLayout::Kops,
        name: "kops",
        mounts: &[KUBERNETES, KUBELET, directory("/srv/kubernetes")],
        owner: EtcdFileOwner::Root,
        read_capability_for: "",
    },
    LayoutEntry {
        layout: NodeFileLayout::KopsContainerOs,
        name: "kops-container-os",
        mounts: &[KUBERNETES, KUBELET, directory("/etc/srv/kubernetes")],
        owner: EtcdFileOwner::Root,
        read_capability_for: "",
    },
    LayoutEntry {
        layout: NodeFileLayout::K0s,
        name: "k0s",
        // This also contains the directory of k0s's kubelet.
        mounts: &[HostMount {
            has_mounts: true,
            ..directory("/var/lib/k0s")
        }],
        owner: EtcdFileOwner::EtcdUser,
        read_capability_for: "k0s",
    },
    LayoutEntry {
        layout: NodeFileLayout::Talos,
        name: "talos",
        // The kubelet's container sees neither path (siderolabs/talos: `services/kubelet.go`), so
        // it cannot check their types. Every control-plane node has both.
        mounts: &[optional("/system/secrets/etcd"), DATA],
        owner: EtcdFileOwner::EtcdUser,
        read_capability_for: "Talos",
    },
];

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UnknownNodeLayout(String);

impl NodeFileLayout {
    fn entry(self) -> &'static LayoutEntry {
        const FIRST: &LayoutEntry = &ENTRIES[0];
        let mut all = ENTRIES.iter();
        all.find(|entry| entry.layout == self).unwrap_or(FIRST)
    }

    /// Returns all layouts, in the order in which messages list them.
    pub fn all() -> impl Iterator<Item = NodeFileLayout> {
        ENTRIES.iter().map(|entry| entry.layout)
    }

    /// Returns the name used in flags and labels.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.entry().name
    }

    pub fn parse(name: &str) -> Result<Self, UnknownNodeLayout> {
        let found = Self::all().find(|layout| layout.name() == name);
        found.ok_or_else(|| {
            let all: Vec<_> = Self::all().map(NodeFileLayout::name).collect();
            let all = all.join(", ");
            UnknownNodeLayout(format!(
                "unknown node layout {name:?}: expected one of {all}"
            ))
        })
    }

    /// Returns the host paths that a pod mounts read-only.
    #[must_use]
    pub fn mounts(self) -> &'static [HostMount] {
        self.entry().mounts
    }

    #[must_use]
    pub fn owner(self) -> EtcdFileOwner {
        self.entry().owner
    }

    /// Returns the hostPath type of the backup volume.
    #[must_use]
    pub fn backup_volume_type(self) -> &'static str {
        match self {
            // The kubelet cannot check the types of host paths on Talos.
            NodeFileLayout::Talos => "",
            _ => "DirectoryOrCreate",
        }
    }

    /// Lists, for messages, the setups in which pods may have the capability to read other users'
    /// files.
    #[must_use]
    pub fn setups_needing_read_capability() -> String {
        let all = ENTRIES.iter().map(|entry| entry.read_capability_for);
        let all: Vec<_> = all.filter(|platform| !platform.is_empty()).collect();
        all.join("; ")
    }
}

impl fmt::Display for NodeFileLayout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layout_names_round_trip() {
        for layout in NodeFileLayout::all() {
            assert_eq!(NodeFileLayout::parse(layout.name()), Ok(layout));
            assert_eq!(layout.entry().layout, layout);
        }
        let problem = NodeFileLayout::parse("kubeadm").unwrap_err().to_string();
        assert!(
            problem.contains("expected one of static-pod, openshift"),
            "{problem}"
        );
    }
}
