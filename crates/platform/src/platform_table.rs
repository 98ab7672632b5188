//! Lists the supported platforms: how each is detected, what its pods mount, and how its etcd is
//! restored. `test-support` has a fixture tree for each.

use crate::host_mounts::NodeFileLayout;
use crate::located_etcd::{DEFAULT_CLIENT_URL, LocatedEtcd, Platform, PlatformError};
use crate::node_files::NodeFiles;
use crate::{
    etcd_from_api_server, k0s, kops, kubeadm, microshift, openshift, rancher, systemd_etcd, talos,
};

const DEFAULT_DATA_DIR: &str = "/var/lib/etcd";

type DetectFn = fn(&dyn NodeFiles) -> Result<Option<LocatedEtcd>, PlatformError>;

/// How etcd is restored on a platform.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreMethod {
    /// etcd-lifeboat restores it. The control plane consists of static pods and systemd services.
    Components,
    /// etcd-lifeboat restores it. The control plane is a single service.
    OneService,
    PlatformTools,
}

/// The evidence in the Kubernetes API that identifies a platform.
#[derive(Debug, Clone, Copy)]
enum PlatformMarker {
    None,
    /// OpenShift-specific objects.
    OpenShift,
    /// `SecurityContextConstraints`. OpenShift has them too, but is checked first.
    Constraints,
    /// A substring of the kubelet version.
    KubeletVersion(&'static str),
    /// A prefix of the OS image name.
    OsImage(&'static str),
    /// A label on the control-plane nodes.
    NodeLabel(&'static str),
    /// A label on the control-plane nodes, and a prefix of their OS image name.
    NodeLabelAndOs(&'static str, &'static str),
    /// A prefix of etcd's CA path in kubeadm's configuration.
    EtcdCertificates(&'static str),
}

struct PlatformEntry {
    platform: Platform,
    find: DetectFn,
    restore_method: RestoreMethod,
    layout: NodeFileLayout,
    marker: PlatformMarker,
    /// The path of the admin kubeconfig on a control-plane node.
    admin: Option<&'static str>,
}

const KOPS_LABEL: &str = "kops.k8s.io/kops-controller-pki";

/// The platforms in detection order, with one entry per node layout.
const PLATFORMS: [PlatformEntry; 10] = [
    PlatformEntry {
        platform: Platform::OpenShift,
        find: openshift::find,
        restore_method: RestoreMethod::PlatformTools,
        layout: NodeFileLayout::OpenShift,
        marker: PlatformMarker::OpenShift,
        admin: Some(
            "/etc/kubernetes/static-pod-resources/kube-apiserver-certs/secrets/node-kubeconfigs/localhost.kubeconfig",
        ),
    },
    PlatformEntry {
        platform: Platform::Kubeadm,
        find: kubeadm::find,
        restore_method: RestoreMethod::Components,
        layout: NodeFileLayout::StaticPod,
        marker: PlatformMarker::None,
        admin: Some("/etc/kubernetes/admin.conf"),
    },
    PlatformEntry {
        platform: Platform::Kops,
        find: kops::find,
        restore_method: RestoreMethod::PlatformTools,
        layout: NodeFileLayout::KopsContainerOs,
        marker: PlatformMarker::NodeLabelAndOs(KOPS_LABEL, "Container-Optimized OS"),
        admin: None,
    },
    PlatformEntry {
        platform: Platform::Kops,
        find: kops::find,
        restore_method: RestoreMethod::PlatformTools,
        layout: NodeFileLayout::Kops,
        marker: PlatformMarker::NodeLabel(KOPS_LABEL),
        admin: None,
    },
    PlatformEntry {
        platform: Platform::Rke2,
        find: rancher::find_rke2,
        restore_method: RestoreMethod::PlatformTools,
        layout: NodeFileLayout::Rancher,
        marker: PlatformMarker::KubeletVersion("+rke2"),
        admin: Some("/etc/rancher/rke2/rke2.yaml"),
    },
    PlatformEntry {
        platform: Platform::K3s,
        find: rancher::find_k3s,
        restore_method: RestoreMethod::PlatformTools,
        layout: NodeFileLayout::Rancher,
        marker: PlatformMarker::KubeletVersion("+k3s"),
        admin: Some("/etc/rancher/k3s/k3s.yaml"),
    },
    PlatformEntry {
        platform: Platform::MicroShift,
        find: microshift::find,
        restore_method: RestoreMethod::OneService,
        layout: NodeFileLayout::MicroShift,
        marker: PlatformMarker::Constraints,
        admin: Some("/var/lib/microshift/resources/kubeadmin/kubeconfig"),
    },
    PlatformEntry {
        platform: Platform::K0s,
        find: k0s::find,
        restore_method: RestoreMethod::PlatformTools,
        layout: NodeFileLayout::K0s,
        marker: PlatformMarker::KubeletVersion("+k0s"),
        admin: Some("/var/lib/k0s/pki/admin.conf"),
    },
    PlatformEntry {
        platform: Platform::Talos,
        find: talos::find,
        restore_method: RestoreMethod::PlatformTools,
        layout: NodeFileLayout::Talos,
        marker: PlatformMarker::OsImage("Talos"),
        admin: None,
    },
    // This entry also detects any other etcd that systemd runs.
    PlatformEntry {
        platform: Platform::Kubespray,
        find: systemd_etcd::find,
        restore_method: RestoreMethod::Components,
        layout: NodeFileLayout::Kubespray,
        marker: PlatformMarker::EtcdCertificates(etcd_from_api_server::KUBESPRAY_CERTIFICATES),
        admin: Some("/etc/kubernetes/admin.conf"),
    },
];

impl Platform {
    fn entry(self) -> Option<&'static PlatformEntry> {
        PLATFORMS.iter().find(|entry| entry.platform == self)
    }

    /// Returns `None` if it is unknown how etcd is started.
    #[must_use]
    pub fn restore_method(self) -> Option<RestoreMethod> {
        match self {
            Platform::Systemd => Some(RestoreMethod::Components),
            platform => platform.entry().map(|entry| entry.restore_method),
        }
    }

    /// Returns the path of the admin kubeconfig on a control-plane node.
    #[must_use]
    pub fn admin_kubeconfig(self) -> Option<&'static str> {
        self.entry()?.admin
    }
}

/// Facts from the Kubernetes API that identify a cluster's platform.
#[derive(Debug, Clone, Default)]
pub struct PlatformHints {
    /// True if the cluster has OpenShift-specific objects.
    pub openshift: bool,
    /// True if the cluster has `SecurityContextConstraints`.
    pub constraints: bool,
    /// The kubelet version of a control-plane node.
    pub kubelet_version: String,
    /// The OS image of a control-plane node.
    pub os_image: String,
    /// The label keys of a control-plane node.
    pub node_labels: Vec<String>,
    /// The path of etcd's CA certificate, if kubeadm uses an external etcd.
    pub etcd_ca_file: Option<String>,
}

/// Identifies a cluster's platform and node layout. Defaults to kubeadm.
#[must_use]
pub fn detect_cluster_platform(hints: &PlatformHints) -> (Platform, NodeFileLayout) {
    let has_label = |key: &str| hints.node_labels.iter().any(|label| label == key);
    let has = |entry: &&PlatformEntry| match entry.marker {
        PlatformMarker::None => false,
        PlatformMarker::OpenShift => hints.openshift,
        PlatformMarker::Constraints => hints.constraints,
        PlatformMarker::KubeletVersion(part) => hints.kubelet_version.contains(part),
        PlatformMarker::OsImage(start) => hints.os_image.starts_with(start),
        PlatformMarker::NodeLabel(key) => has_label(key),
        PlatformMarker::NodeLabelAndOs(key, os) => has_label(key) && hints.os_image.starts_with(os),
        PlatformMarker::EtcdCertificates(dir) => {
            let file = hints.etcd_ca_file.as_deref();
            file.is_some_and(|file| file.starts_with(dir))
        }
    };
    let matched = PLATFORMS.iter().find(has);
    matched.map_or((Platform::Kubeadm, NodeFileLayout::StaticPod), |entry| {
        (entry.platform, entry.layout)
    })
}

/// Locates a node's etcd from the files that start it. Falls back to the default endpoint.
pub fn locate_etcd(files: &dyn NodeFiles) -> Result<LocatedEtcd, PlatformError> {
    Ok(detect_from_startup_files(files)?.unwrap_or_else(|| default_etcd(files)))
}

/// Locates the member to back up on a node.
///
/// Unlike [`locate_etcd`], this also consults the API server's flags, which may be all that a pod
/// can see, and fails on a node that runs no member. Neither inference is safe after a disaster,
/// when files may be missing.
///
/// `is_local` returns true if a URL points to this node.
pub fn locate_member(
    files: &dyn NodeFiles,
    is_local: &dyn Fn(&str) -> bool,
) -> Result<LocatedEtcd, PlatformError> {
    if let Some(etcd) = detect_from_startup_files(files)? {
        return Ok(etcd);
    }
    if let Some(etcd) = etcd_from_api_server::find(files, is_local)? {
        return Ok(etcd);
    }
    rancher::reject_server_without_etcd(files)?;
    Ok(default_etcd(files))
}

fn detect_from_startup_files(files: &dyn NodeFiles) -> Result<Option<LocatedEtcd>, PlatformError> {
    for entry in &PLATFORMS {
        if let Some(etcd) = (entry.find)(files)? {
            return Ok(Some(etcd));
        }
    }
    Ok(None)
}

fn default_etcd(files: &dyn NodeFiles) -> LocatedEtcd {
    LocatedEtcd {
        data_dir: files
            .exists(DEFAULT_DATA_DIR)
            .then(|| DEFAULT_DATA_DIR.to_string()),
        ..LocatedEtcd::from_endpoint(DEFAULT_CLIENT_URL.into(), Vec::new())
    }
}
