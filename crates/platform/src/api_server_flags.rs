//! An etcd that this process finds only by the flags of the API server: kubespray's, and others that run as a service of the node, seen from
//! a pod. Also nodes whose API server uses the etcd of other nodes.
//!
//! Not every control-plane node of kubespray has an etcd. So a pod finds that out itself, by the flags of the API server and the addresses of
//! its node.

use super::api_server::ApiServer;
use super::kubeadm::{API_SERVER_MANIFEST, KUBELET};
use super::node_files::{NodeFiles, parent};
use super::static_pod::StaticPod;
use crate::additional_etcds::servers_of;
use crate::located_etcd::{FoundEtcd, FoundMember, Platform, PlatformError, read};

const CONFIG_DIR: &str = "/etc/kubernetes";
/// Where kubespray has etcd's certificates.
pub(super) const KUBESPRAY_CERTIFICATES: &str = "/etc/ssl/etcd/";
const DATA_DIR: &str = "/var/lib/etcd";

/// `is_here` says whether the address in a URL is one of this node.
pub(super) fn find(
    files: &dyn NodeFiles,
    is_here: &dyn Fn(&str) -> bool,
) -> Result<Option<FoundEtcd>, PlatformError> {
    let Some(manifest) = read(files, API_SERVER_MANIFEST)? else {
        return Ok(None);
    };
    let incomplete = PlatformError::incomplete(API_SERVER_MANIFEST);
    let pod = StaticPod::read(&manifest, "kube-apiserver").map_err(|error| incomplete(error.0))?;
    let flags = pod.settings();
    let servers = servers_of(flags.get("etcd-servers").map_or("", String::as_str), ',');
    if servers.is_empty() {
        return Ok(None);
    }
    let Some(endpoint) = servers.iter().find(|server| is_here(server)) else {
        return Err(PlatformError::NoEtcd(format!(
            "its API server uses etcd on other nodes ({})",
            servers.join(", ")
        )));
    };
    let file = |name: &str| flags.get(name).map(|path| pod.on_node(path));
    let ca = file("etcd-cafile");
    let certificates = ca.as_deref().map(|ca| parent(ca).to_string());
    let is_kubespray = ca
        .as_deref()
        .is_some_and(|ca| ca.starts_with(KUBESPRAY_CERTIFICATES));
    let resources = [CONFIG_DIR].into_iter().chain(KUBELET).map(String::from);
    let member = FoundMember {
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
        api_server: ApiServer::in_pod(files, API_SERVER_MANIFEST),
        files,
    };
    member.complete().map(Some)
}
