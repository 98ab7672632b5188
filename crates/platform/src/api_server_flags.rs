//! Locates etcd from the API server's flags alone. A pod needs this when etcd runs as a host
//! service, as with kubespray.
//!
//! Not every control-plane node has an etcd member, so the flags are compared with the node's
//! addresses.

use super::api_server::ApiServerConfig;
use super::kubeadm::{API_SERVER_MANIFEST, KUBELET_PATHS};
use super::node_files::{NodeFiles, parent};
use super::static_pod::StaticPod;
use crate::additional_etcds::parse_servers;
use crate::located_etcd::{LocatedEtcd, MemberCandidate, Platform, PlatformError, read_node_file};

const CONFIG_DIR: &str = "/etc/kubernetes";
pub(super) const KUBESPRAY_CERTIFICATES: &str = "/etc/ssl/etcd/";
const DATA_DIR: &str = "/var/lib/etcd";

/// Locates the local member. `is_here` returns whether a URL's address belongs to this node.
pub(super) fn find(
    files: &dyn NodeFiles,
    is_here: &dyn Fn(&str) -> bool,
) -> Result<Option<LocatedEtcd>, PlatformError> {
    let Some(manifest) = read_node_file(files, API_SERVER_MANIFEST)? else {
        return Ok(None);
    };
    let incomplete = PlatformError::incomplete(API_SERVER_MANIFEST);
    let pod = StaticPod::parse(&manifest, "kube-apiserver").map_err(|error| incomplete(error.0))?;
    let flags = pod.settings();
    let servers = parse_servers(flags.get("etcd-servers").map_or("", String::as_str), ',');
    if servers.is_empty() {
        return Ok(None);
    }
    let Some(endpoint) = servers.iter().find(|server| is_here(server)) else {
        return Err(PlatformError::NoEtcd(format!(
            "its API server uses etcd on other nodes ({})",
            servers.join(", ")
        )));
    };
    let file = |name: &str| flags.get(name).map(|path| pod.host_path(path));
    let ca = file("etcd-cafile");
    let certificates = ca.as_deref().map(|ca| parent(ca).to_string());
    let is_kubespray = ca
        .as_deref()
        .is_some_and(|ca| ca.starts_with(KUBESPRAY_CERTIFICATES));
    let resources = [CONFIG_DIR]
        .into_iter()
        .chain(KUBELET_PATHS)
        .map(String::from);
    let member = MemberCandidate {
        platform: match is_kubespray {
            true => Platform::Kubespray,
            false => Platform::Systemd,
        },
        found_in: vec![API_SERVER_MANIFEST.into()],
        endpoint: endpoint.clone(),
        ca,
        clients: file("etcd-certfile")
            .zip(file("etcd-keyfile"))
            .into_iter()
            .collect(),
        data_dir: files
            .exists(&format!("{DATA_DIR}/member"))
            .then(|| DATA_DIR.into()),
        resources: resources.chain(certificates).collect(),
        api_server: ApiServerConfig::from_manifest(files, API_SERVER_MANIFEST),
        files,
    };
    member.resolve().map(Some)
}
