//! Detects the etcd static pod that kubeadm writes (kubernetes/kubernetes:
//! `cmd/kubeadm/app/phases/etcd/local.go`). This covers kubespray in kubeadm mode, which uses a
//! different certificate directory.

pub(super) use crate::api_server_files::API_SERVER_MANIFEST;
use crate::api_server_files::ApiServerConfig;
use crate::located_etcd::{
    LocatedEtcd, MemberCandidate, Platform, PlatformError, key_pair, read_static_pod,
};
use crate::node_files::{NodeFiles, parent, strip_dir};
use serde::Deserialize;
use std::collections::BTreeMap;

const MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";
/// The kubelet's configuration, flags and certificates.
pub(super) const KUBELET_PATHS: [&str; 4] = [
    "/var/lib/kubelet/config.yaml",
    // Names the container runtime. Without it, `kubeadm upgrade` can fall back to containerd
    // (`cmd/kubeadm/app/phases/upgrade/postupgrade.go`).
    "/var/lib/kubelet/instance-config.yaml",
    "/var/lib/kubelet/kubeadm-flags.env",
    "/var/lib/kubelet/pki",
];
const CONFIG_DIR: &str = "/etc/kubernetes";
const CA: &str = "/etc/kubernetes/pki/etcd/ca.crt";
/// kubespray's certificate directory. kubespray makes the `etcd` user own the data directory
/// (kubernetes-sigs/kubespray: `roles/kubernetes/control-plane/tasks/kubeadm-etcd.yml`).
const KUBESPRAY_PKI: &str = "/etc/kubernetes/ssl";
/// The feature gate that runs each control-plane component as its own user.
const ROOTLESS_FEATURE_GATE: &str = "RootlessControlPlane";

pub(super) fn find(files: &dyn NodeFiles) -> Result<Option<LocatedEtcd>, PlatformError> {
    let Some(pod) = read_static_pod(files, MANIFEST, "etcd")? else {
        return Ok(None);
    };
    let settings = pod.settings();
    let endpoint = settings.endpoint().ok_or_else(|| {
        PlatformError::incomplete(MANIFEST, "etcd's --listen-client-urls flag is not set")
    })?;
    let host_path = |name: &str| settings.get(name).map(|path| pod.host_path(path));
    let ca = host_path("trusted-ca-file").unwrap_or_else(|| CA.into());
    let etcd_pki = parent(&ca);
    let pki = parent(etcd_pki);
    // Prefer the API server's certificate. etcd's server certificate works as a fallback.
    let mut clients = vec![
        key_pair(&format!("{pki}/apiserver-etcd-client")),
        key_pair(&format!("{etcd_pki}/healthcheck-client")),
    ];
    clients.extend(host_path("cert-file").zip(host_path("key-file")));
    // `certificatesDir` can move the whole PKI, including the cluster CA.
    let has_custom_pki = strip_dir(pki, CONFIG_DIR).is_none()
        && ca == format!("{pki}/etcd/ca.crt")
        && files.exists(&format!("{pki}/ca.crt"));
    let mut resources = vec![CONFIG_DIR.to_string()];
    resources.extend(KUBELET_PATHS.map(String::from));
    resources.extend(has_custom_pki.then(|| pki.to_string()));
    let member = MemberCandidate {
        platform: Platform::Kubeadm,
        found_in: vec![MANIFEST.into()],
        endpoint,
        clients,
        data_dir: host_path("data-dir"),
        ca: Some(ca),
        resources,
        api_server: ApiServerConfig::from_manifest(files, API_SERVER_MANIFEST),
    };
    let mut etcd = member.resolve(files)?;
    etcd.metrics_urls = settings.metrics_urls();
    etcd.not_archived.extend(missing_kubelet_warning(files));
    Ok(Some(etcd))
}

/// The etcd-related settings in kubeadm's `ClusterConfiguration`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KubeadmEtcdSettings {
    /// The path of etcd's CA certificate, if etcd is external.
    pub etcd_ca_file: Option<String>,
    /// True if a dedicated user owns etcd's data.
    pub has_etcd_user: bool,
}

impl KubeadmEtcdSettings {
    /// Parses the YAML stored in the cluster. Invalid input yields the defaults.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        #[derive(Default, Deserialize)]
        #[serde(rename_all = "camelCase", default)]
        struct Text {
            certificates_dir: String,
            etcd: Etcd,
            feature_gates: BTreeMap<String, bool>,
        }
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Etcd {
            external: External,
        }
        #[derive(Default, Deserialize)]
        #[serde(rename_all = "camelCase", default)]
        struct External {
            ca_file: Option<String>,
        }
        let read: Text = serde_saphyr::from_str(text).unwrap_or_default();
        let is_rootless = read.feature_gates.get(ROOTLESS_FEATURE_GATE) == Some(&true);
        KubeadmEtcdSettings {
            etcd_ca_file: read.etcd.external.ca_file,
            has_etcd_user: is_rootless || read.certificates_dir == KUBESPRAY_PKI,
        }
    }
}

/// Returns a warning if the kubelet's configuration is absent. kubeadm always writes it, so it must
/// be hidden from this process.
fn missing_kubelet_warning(files: &dyn NodeFiles) -> Option<String> {
    let [config, ..] = KUBELET_PATHS;
    let problem = "the file does not exist or is not visible to this process, so the backup does \
     not include the kubelet's configuration and certificates";
    (!files.exists(config)).then(|| format!("{config}: {problem}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_etcd_ca_and_data_owner() {
        let read = |text: &str| {
            let KubeadmEtcdSettings {
                etcd_ca_file,
                has_etcd_user,
            } = KubeadmEtcdSettings::parse(text);
            (etcd_ca_file, has_etcd_user)
        };
        let kubespray = "kind: ClusterConfiguration\ncertificatesDir: /etc/kubernetes/ssl\n\
            etcd:\n  external:\n    caFile: /etc/ssl/etcd/ssl/ca.pem\n    endpoints: [https://10.0.0.5:2379]\n";
        assert_eq!(
            read(kubespray),
            (Some("/etc/ssl/etcd/ssl/ca.pem".into()), true)
        );
        let plain =
            "certificatesDir: /etc/kubernetes/pki\netcd:\n  local:\n    dataDir: /var/lib/etcd\n";
        assert_eq!(read(plain), (None, false));
        assert_eq!(
            read("featureGates: {RootlessControlPlane: true}"),
            (None, true)
        );
        assert_eq!(read("]"), (None, false));
    }
}
