//! The platforms that are known, one entry for each. Everything that depends on the platform of a node or of a cluster is found here: how its
//! etcd is found, what a pod mounts, and how etcd is restored. `test-support` has a tree of files for each.

use super::node_files::NodeFiles;
use super::{k0s, kops, kubeadm, microshift, openshift, rancher, systemd, talos};
use crate::api_server_flags;
use crate::host_mounts::NodeLayout;
use crate::located_etcd::{FoundEtcd, PLAIN_ENDPOINT, Platform, PlatformError};

const PLAIN_DATA_DIR: &str = "/var/lib/etcd";

type Find = fn(&dyn NodeFiles) -> Result<Option<FoundEtcd>, PlatformError>;

/// What restores etcd on a platform.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoredBy {
    /// We do: its control plane is made of manifests and of services of systemd.
    Parts,
    /// We do: its control plane is one service.
    OneService,
    ItsTools,
}

/// By what the API server shows the platform of a cluster.
#[derive(Debug, Clone, Copy)]
enum Sign {
    /// Nothing shows it.
    None,
    /// `OpenShift`'s own objects.
    OpenShift,
    /// `SecurityContextConstraints`. `OpenShift` has them, too, and comes first.
    Constraints,
    /// A part of the version of its kubelets.
    KubeletVersion(&'static str),
    /// The beginning of the name of the operating system.
    OsImage(&'static str),
    /// A label of its control-plane nodes.
    NodeLabel(&'static str),
    /// A label of its control-plane nodes, and the beginning of the name of their operating system.
    NodeLabelOn(&'static str, &'static str),
    /// The beginning of the path of etcd's certificates in the configuration of kubeadm.
    EtcdCertificates(&'static str),
}

struct Entry {
    platform: Platform,
    find: Find,
    restored_by: RestoredBy,
    /// What the pods on its nodes see.
    layout: NodeLayout,
    sign: Sign,
    /// The kubeconfig of the administrator on a control-plane node.
    admin: Option<&'static str>,
}

const KOPS_LABEL: &str = "kops.k8s.io/kops-controller-pki";

/// In the order in which they are looked for. A platform has several entries if its nodes have several layouts.
const PLATFORMS: [Entry; 10] = [
    Entry {
        platform: Platform::OpenShift,
        find: openshift::find,
        restored_by: RestoredBy::ItsTools,
        layout: NodeLayout::OpenShift,
        sign: Sign::OpenShift,
        admin: Some(
            "/etc/kubernetes/static-pod-resources/kube-apiserver-certs/secrets/node-kubeconfigs/localhost.kubeconfig",
        ),
    },
    Entry {
        platform: Platform::Kubeadm,
        find: kubeadm::find,
        restored_by: RestoredBy::Parts,
        layout: NodeLayout::StaticPod,
        sign: Sign::None,
        admin: Some("/etc/kubernetes/admin.conf"),
    },
    Entry {
        platform: Platform::Kops,
        find: kops::find,
        restored_by: RestoredBy::ItsTools,
        layout: NodeLayout::KopsContainerOs,
        sign: Sign::NodeLabelOn(KOPS_LABEL, "Container-Optimized OS"),
        admin: None,
    },
    Entry {
        platform: Platform::Kops,
        find: kops::find,
        restored_by: RestoredBy::ItsTools,
        layout: NodeLayout::Kops,
        sign: Sign::NodeLabel(KOPS_LABEL),
        admin: None,
    },
    Entry {
        platform: Platform::Rke2,
        find: rancher::find_rke2,
        restored_by: RestoredBy::ItsTools,
        layout: NodeLayout::Rancher,
        sign: Sign::KubeletVersion("+rke2"),
        admin: Some("/etc/rancher/rke2/rke2.yaml"),
    },
    Entry {
        platform: Platform::K3s,
        find: rancher::find_k3s,
        restored_by: RestoredBy::ItsTools,
        layout: NodeLayout::Rancher,
        sign: Sign::KubeletVersion("+k3s"),
        admin: Some("/etc/rancher/k3s/k3s.yaml"),
    },
    Entry {
        platform: Platform::MicroShift,
        find: microshift::find,
        restored_by: RestoredBy::OneService,
        layout: NodeLayout::MicroShift,
        sign: Sign::Constraints,
        admin: Some("/var/lib/microshift/resources/kubeadmin/kubeconfig"),
    },
    Entry {
        platform: Platform::K0s,
        find: k0s::find,
        restored_by: RestoredBy::ItsTools,
        layout: NodeLayout::K0s,
        sign: Sign::KubeletVersion("+k0s"),
        admin: Some("/var/lib/k0s/pki/admin.conf"),
    },
    Entry {
        platform: Platform::Talos,
        find: talos::find,
        restored_by: RestoredBy::ItsTools,
        layout: NodeLayout::Talos,
        sign: Sign::OsImage("Talos"),
        admin: None,
    },
    // Also finds every other service of systemd.
    Entry {
        platform: Platform::Kubespray,
        find: systemd::find,
        restored_by: RestoredBy::Parts,
        layout: NodeLayout::Kubespray,
        sign: Sign::EtcdCertificates(api_server_flags::KUBESPRAY_CERTIFICATES),
        admin: Some("/etc/kubernetes/admin.conf"),
    },
];

impl Platform {
    fn entry(self) -> Option<&'static Entry> {
        PLATFORMS.iter().find(|entry| entry.platform == self)
    }

    /// What restores etcd. `None` if it is unknown how etcd is started.
    #[must_use]
    pub fn restored_by(self) -> Option<RestoredBy> {
        match self {
            Platform::Systemd => Some(RestoredBy::Parts),
            platform => platform.entry().map(|entry| entry.restored_by),
        }
    }

    /// The kubeconfig of the administrator on a control-plane node, if there is one.
    #[must_use]
    pub fn admin_kubeconfig(self) -> Option<&'static str> {
        self.entry()?.admin
    }
}

/// What the API server shows of a cluster, as far as it depends on the platform.
#[derive(Debug, Clone, Default)]
pub struct ClusterSigns {
    /// Whether it has `OpenShift`'s own objects.
    pub openshift: bool,
    /// Whether it has `SecurityContextConstraints`.
    pub constraints: bool,
    /// The version of the kubelet of a control-plane node.
    pub kubelet_version: String,
    /// The operating system of that node.
    pub os_image: String,
    /// The keys of the labels of that node.
    pub node_labels: Vec<String>,
    /// Where the certificate authority of etcd is, if kubeadm did not set up etcd itself.
    pub etcd_ca_file: Option<String>,
}

/// The platform of a cluster, and what the pods on its nodes see. If nothing shows another one, it is kubeadm.
#[must_use]
pub fn of_cluster(signs: &ClusterSigns) -> (Platform, NodeLayout) {
    let has_label = |key: &str| signs.node_labels.iter().any(|label| label == key);
    let has = |entry: &&Entry| match entry.sign {
        Sign::None => false,
        Sign::OpenShift => signs.openshift,
        Sign::Constraints => signs.constraints,
        Sign::KubeletVersion(part) => signs.kubelet_version.contains(part),
        Sign::OsImage(start) => signs.os_image.starts_with(start),
        Sign::NodeLabel(key) => has_label(key),
        Sign::NodeLabelOn(key, os) => has_label(key) && signs.os_image.starts_with(os),
        Sign::EtcdCertificates(dir) => {
            let file = signs.etcd_ca_file.as_deref();
            file.is_some_and(|file| file.starts_with(dir))
        }
    };
    let shown = PLATFORMS.iter().find(has);
    shown.map_or((Platform::Kubeadm, NodeLayout::StaticPod), |entry| {
        (entry.platform, entry.layout)
    })
}

/// Finds a node's etcd by the files that start it, and otherwise an etcd at the default endpoint.
pub fn find(files: &dyn NodeFiles) -> Result<FoundEtcd, PlatformError> {
    Ok(started_here(files)?.unwrap_or_else(|| plain(files)))
}

/// Finds the member of etcd to back up on a node. Unlike [`find`], it also takes the word of the API server for it, which may be all that a
/// pod sees, and says of which nodes a platform has no member. After a disaster, files that are missing say nothing of the kind.
///
/// `is_here` says whether the address in a URL is one of this node.
pub fn find_member(
    files: &dyn NodeFiles,
    is_here: &dyn Fn(&str) -> bool,
) -> Result<FoundEtcd, PlatformError> {
    if let Some(found) = started_here(files)? {
        return Ok(found);
    }
    if let Some(found) = api_server_flags::find(files, is_here)? {
        return Ok(found);
    }
    rancher::without_etcd(files)?;
    Ok(plain(files))
}

fn started_here(files: &dyn NodeFiles) -> Result<Option<FoundEtcd>, PlatformError> {
    for entry in &PLATFORMS {
        if let Some(found) = (entry.find)(files)? {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

fn plain(files: &dyn NodeFiles) -> FoundEtcd {
    FoundEtcd {
        data_dir: files
            .exists(PLAIN_DATA_DIR)
            .then(|| PLAIN_DATA_DIR.to_string()),
        ..FoundEtcd::at(PLAIN_ENDPOINT.into(), Vec::new())
    }
}
