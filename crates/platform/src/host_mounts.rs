//! What a pod sees of a node: one entry for each way in which platforms lay out their files.

use std::fmt;

/// Where a node has the files of etcd. A pod mounts only the files that it needs. It does not start if one of them is missing, so each
/// layout has its own pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeLayout {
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

/// Whose files etcd's are. Root without capabilities cannot read what only another user can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    /// Root's.
    Root,
    /// Those of a user of etcd.
    Other,
    /// Root's by default. The cluster can be set up so that they are those of a user of etcd.
    ByConfiguration,
}

/// A directory or file of the node that a pod mounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mount {
    pub path: &'static str,
    /// The type of the hostPath volume. The pod does not start if the path has another type. Empty if it need not exist.
    pub kind: &'static str,
    /// Whether others mount and unmount filesystems in it. They must not stay mounted here.
    pub has_mounts: bool,
}

/// Everything that differs between layouts.
struct Entry {
    layout: NodeLayout,
    name: &'static str,
    mounts: &'static [Mount],
    owner: Owner,
    /// Where the owner is not root: for whom it is written down.
    read_capability_for: &'static str,
    /// The type of the hostPath volume of the backups.
    backups_kind: &'static str,
}

const fn directory(path: &'static str) -> Mount {
    Mount {
        kind: "Directory",
        ..optional(path)
    }
}

/// A container runtime creates a directory if there is none, so this is only for what every such node has, or may get later.
const fn optional(path: &'static str) -> Mount {
    Mount {
        path,
        kind: "",
        has_mounts: false,
    }
}

/// Its files can't be mounted one by one: without them, a container runtime would create directories in their places.
const KUBELET: Mount = Mount {
    has_mounts: true,
    ..optional("/var/lib/kubelet")
};
/// For the file of the database. Another directory, or none, is no reason that the pod does not start.
const DATA: Mount = optional("/var/lib/etcd");
const KUBERNETES: Mount = directory("/etc/kubernetes");
const CREATED: &str = "DirectoryOrCreate";

/// All layouts, in the order in which messages list them.
const ENTRIES: [Entry; 9] = [
    Entry {
        layout: NodeLayout::StaticPod,
        name: "static-pod",
        mounts: &[KUBERNETES, KUBELET, DATA],
        owner: Owner::ByConfiguration,
        read_capability_for: "kubeadm (when installed by kubespray or using the \
         RootlessControlPlane feature gate)",
        backups_kind: CREATED,
    },
    Entry {
        layout: NodeLayout::OpenShift,
        name: "openshift",
        mounts: &[KUBERNETES, DATA],
        owner: Owner::Root,
        read_capability_for: "",
        backups_kind: CREATED,
    },
    Entry {
        layout: NodeLayout::Kubespray,
        name: "kubespray",
        mounts: &[
            KUBERNETES,
            KUBELET,
            DATA,
            // Only nodes of the group `etcd` have it. Others get an empty one, which says nothing. Otherwise, a container runtime would create a
            // directory in its place, and kubespray could not write it later.
            Mount {
                kind: "FileOrCreate",
                ..optional("/etc/etcd.env")
            },
            directory("/etc/ssl/etcd"),
        ],
        owner: Owner::Other,
        read_capability_for: "kubespray with etcd as a systemd service",
        backups_kind: CREATED,
    },
    Entry {
        layout: NodeLayout::Rancher,
        name: "rancher",
        // With `data-dir`, the second one does not exist, and the server reports what to do.
        mounts: &[directory("/etc/rancher"), optional("/var/lib/rancher")],
        owner: Owner::ByConfiguration,
        read_capability_for: "RKE2 with a hardening profile",
        backups_kind: CREATED,
    },
    Entry {
        layout: NodeLayout::MicroShift,
        name: "microshift",
        mounts: &[
            directory("/etc/microshift"),
            directory("/var/lib/microshift"),
        ],
        owner: Owner::Root,
        read_capability_for: "",
        backups_kind: CREATED,
    },
    Entry {
        layout: NodeLayout::Kops,
        name: "kops",
        mounts: &[KUBERNETES, KUBELET, directory("/srv/kubernetes")],
        owner: Owner::Root,
        read_capability_for: "",
        backups_kind: CREATED,
    },
    Entry {
        layout: NodeLayout::KopsContainerOs,
        name: "kops-container-os",
        mounts: &[KUBERNETES, KUBELET, directory("/etc/srv/kubernetes")],
        owner: Owner::Root,
        read_capability_for: "",
        backups_kind: CREATED,
    },
    Entry {
        layout: NodeLayout::K0s,
        name: "k0s",
        // The kubelet of k0s has its directory in it, too.
        mounts: &[Mount {
            has_mounts: true,
            ..directory("/var/lib/k0s")
        }],
        owner: Owner::Other,
        read_capability_for: "k0s",
        backups_kind: CREATED,
    },
    Entry {
        layout: NodeLayout::Talos,
        name: "talos",
        // The kubelet runs in a container that sees neither of them (siderolabs/talos: `services/kubelet.go`), so it can check no type.
        // Every control-plane node has them.
        mounts: &[optional("/system/secrets/etcd"), DATA],
        owner: Owner::Other,
        read_capability_for: "Talos",
        backups_kind: "",
    },
];

/// No node layout has the given name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UnknownLayout(String);

impl NodeLayout {
    fn entry(self) -> &'static Entry {
        const FIRST: &Entry = &ENTRIES[0];
        let mut all = ENTRIES.iter();
        all.find(|entry| entry.layout == self).unwrap_or(FIRST)
    }

    /// All layouts, in the order in which messages list them.
    pub fn all() -> impl Iterator<Item = NodeLayout> {
        ENTRIES.iter().map(|entry| entry.layout)
    }

    /// Its name in flags and labels.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.entry().name
    }

    /// Parses the name of a layout, as it is in flags and labels.
    pub fn parse(name: &str) -> Result<Self, UnknownLayout> {
        let found = Self::all().find(|layout| layout.name() == name);
        found.ok_or_else(|| {
            let all: Vec<_> = Self::all().map(NodeLayout::name).collect();
            let all = all.join(", ");
            UnknownLayout(format!(
                "unknown node layout {name:?}: expected one of {all}"
            ))
        })
    }

    /// The directories and files of the node that a pod mounts read-only.
    #[must_use]
    pub fn mounts(self) -> &'static [Mount] {
        self.entry().mounts
    }

    /// Whose files etcd's are.
    #[must_use]
    pub fn owner(self) -> Owner {
        self.entry().owner
    }

    /// The type of the hostPath volume of the backups.
    #[must_use]
    pub fn backups_kind(self) -> &'static str {
        self.entry().backups_kind
    }

    /// Where pods can have the capability to read files of other users, for people.
    #[must_use]
    pub fn read_capability_for() -> String {
        let all = ENTRIES.iter().map(|entry| entry.read_capability_for);
        let all: Vec<_> = all.filter(|platform| !platform.is_empty()).collect();
        all.join("; ")
    }
}

impl fmt::Display for NodeLayout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_layout_has_one_entry_and_is_found_by_its_name() {
        for layout in NodeLayout::all() {
            assert_eq!(NodeLayout::parse(layout.name()), Ok(layout));
            assert_eq!(layout.entry().layout, layout);
        }
        let problem = NodeLayout::parse("kubeadm").unwrap_err().to_string();
        assert!(
            problem.contains("expected one of static-pod, openshift"),
            "{problem}"
        );
    }
}
