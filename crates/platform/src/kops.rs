//! Detects the main and events etcd clusters that `etcd-manager` runs on kOps (kubernetes/kops:
//! `nodeup/pkg/model/kube_apiserver.go`, `docs/operations/etcd_administration.md`).
//!
//! Only the API server's flags give their endpoints. The data directory varies by cloud provider,
//! so it is left unknown.

use crate::additional_etcds::parse_servers;
use crate::api_server_files::ApiServerConfig;
use crate::etcd_settings::local_url;
use crate::located_etcd::{LocatedEtcd, MemberCandidate, Platform, PlatformError, read_static_pod};
use crate::node_files::NodeFiles;

const MANIFEST: &str = "/etc/kubernetes/manifests/kube-apiserver.manifest";
/// The last path is used on Google's `ContainerOS` (`nodeup/pkg/model/context.go`).
const RESOURCES: [&str; 3] = ["/etc/kubernetes", "/srv/kubernetes", "/etc/srv/kubernetes"];

pub(super) fn find(files: &dyn NodeFiles) -> Result<Option<LocatedEtcd>, PlatformError> {
    let Some(pod) = read_static_pod(files, MANIFEST, "kube-apiserver")? else {
        return Ok(None);
    };
    let flags = pod.settings();
    let servers = flags.get_or("etcd-servers", "");
    let endpoint = local_url(&parse_servers(servers, ',').join(",")).ok_or_else(|| {
        PlatformError::incomplete(MANIFEST, "kube-apiserver's --etcd-servers flag is not set")
    })?;
    let file = |name: &str| flags.get(name).map(|path| pod.host_path(path));
    let member = MemberCandidate {
        platform: Platform::Kops,
        found_in: vec![MANIFEST.into()],
        endpoint,
        ca: file("etcd-cafile"),
        clients: Vec::from_iter(file("etcd-certfile").zip(file("etcd-keyfile"))),
        data_dir: None,
        resources: RESOURCES.map(String::from).into(),
        api_server: ApiServerConfig::from_manifest(files, MANIFEST),
    };
    member.resolve(files).map(Some)
}
