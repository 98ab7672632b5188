//! Detects the main and events etcd clusters that `etcd-manager` runs on kOps (kubernetes/kops:
//! `nodeup/pkg/model/kube_apiserver.go`, `docs/operations/etcd_administration.md`).
//!
//! Only the API server's flags give their endpoints. The data directory varies by cloud provider,
//! so it is left unknown.

use super::api_server::ApiServerConfig;
use super::node_files::NodeFiles;
use super::static_pod::StaticPod;
use crate::additional_etcds::parse_servers;
use crate::etcd_settings::local_url;
use crate::located_etcd::{LocatedEtcd, MemberCandidate, Platform, PlatformError, read_node_file};

const MANIFEST: &str = "/etc/kubernetes/manifests/kube-apiserver.manifest";
/// The last path is used on Google's `ContainerOS` (`nodeup/pkg/model/context.go`).
const RESOURCES: [&str; 3] = ["/etc/kubernetes", "/srv/kubernetes", "/etc/srv/kubernetes"];

pub(super) fn find(files: &dyn NodeFiles) -> Result<Option<LocatedEtcd>, PlatformError> {
    let Some(manifest) = read_node_file(files, MANIFEST)? else {
        return Ok(None);
    };
    let incomplete = PlatformError::incomplete(MANIFEST);
    let pod = StaticPod::parse(&manifest, "kube-apiserver").map_err(|error| incomplete(error.0))?;
    let flags = pod.settings();
    let servers = flags.get("etcd-servers").map_or("", String::as_str);
    let endpoint = local_url(&parse_servers(servers, ',').join(","))
        .ok_or_else(|| incomplete("kube-apiserver's --etcd-servers flag is not set".into()))?;
    let file = |name: &str| flags.get(name).map(|path| pod.host_path(path));
    let member = MemberCandidate {
        platform: Platform::Kops,
        found_in: vec![MANIFEST.into()],
        endpoint,
        ca: file("etcd-cafile"),
        clients: file("etcd-certfile")
            .zip(file("etcd-keyfile"))
            .into_iter()
            .collect(),
        data_dir: None,
        resources: RESOURCES.map(String::from).into(),
        api_server: ApiServerConfig::from_manifest(files, MANIFEST),
        files,
    };
    member.resolve().map(Some)
}
