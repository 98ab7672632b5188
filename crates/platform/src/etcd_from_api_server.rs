//! Locates etcd from the API server's flags alone. A pod needs this when etcd runs as a host
//! service, as with kubespray.
//!
//! Not every control-plane node has an etcd member, so the flags are compared with the node's
//! addresses.

use crate::additional_etcds::parse_servers;
use crate::api_server_files::ApiServerConfig;
use crate::kubeadm::{API_SERVER_MANIFEST, KUBELET_PATHS};
use crate::located_etcd::{LocatedEtcd, MemberCandidate, Platform, PlatformError, read_static_pod};
use crate::node_files::{NodeFiles, parent};

const CONFIG_DIR: &str = "/etc/kubernetes";
pub(super) const KUBESPRAY_CERTIFICATES: &str = "/etc/ssl/etcd/";
const DATA_DIR: &str = "/var/lib/etcd";

/// Locates the local member. `is_local` returns whether a URL's address belongs to this node.
pub(super) fn find(
    files: &dyn NodeFiles,
    is_local: &dyn Fn(&str) -> bool,
) -> Result<Option<LocatedEtcd>, PlatformError> {
    let Some(pod) = read_static_pod(files, API_SERVER_MANIFEST, "kube-apiserver")? else {
        return Ok(None);
    };
    let flags = pod.settings();
    let servers = parse_servers(flags.get_or("etcd-servers", ""), ',');
    if servers.is_empty() {
        return Ok(None);
    }
    let Some(endpoint) = servers.iter().find(|server| is_local(server)) else {
        return Err(PlatformError::NoEtcd(format!(
            "its API server uses etcd on other nodes ({})",
            servers.join(", ")
        )));
    };
    let file = |name: &str| flags.get(name).map(|path| pod.host_path(path));
    let ca = file("etcd-cafile");
    let certificates = ca.as_deref().map(|ca| parent(ca).to_string());
    let platform = match &ca {
        Some(ca) if ca.starts_with(KUBESPRAY_CERTIFICATES) => Platform::Kubespray,
        _ => Platform::Systemd,
    };
    let resources = [CONFIG_DIR].into_iter().chain(KUBELET_PATHS);
    let member = MemberCandidate {
        platform,
        found_in: vec![API_SERVER_MANIFEST.into()],
        endpoint: endpoint.clone(),
        ca,
        clients: Vec::from_iter(file("etcd-certfile").zip(file("etcd-keyfile"))),
        data_dir: files
            .exists(&format!("{DATA_DIR}/member"))
            .then(|| DATA_DIR.into()),
        resources: resources.map(String::from).chain(certificates).collect(),
        api_server: ApiServerConfig::from_manifest(files, API_SERVER_MANIFEST),
    };
    member.resolve(files).map(Some)
}
