//! Detects the static pod of OpenShift's etcd operator, including on single-node clusters
//! (openshift/cluster-etcd-operator: `bindata/etcd/pod.gotpl.yaml`, `pkg/etcdenvvar/etcd_env.go`,
//! `bindata/etcd/cluster-backup.sh`).
//!
//! The container's environment names the client certificate by its container path.
//!
//! The archive matches upstream's backup so that `cluster-restore.sh` accepts it: the directories
//! of the running revisions, relative to `/etc/kubernetes`. It includes nothing else from
//! `static-pod-resources`, because the script would overwrite newer certificates with it. etcd's
//! revision contains all of etcd's certificates.

use crate::api_server_files::ApiServerConfig;
use crate::etcd_settings::{FlagSettings, local_url};
use crate::located_etcd::{
    LocatedEtcd, MemberCandidate, Platform, PlatformError, read_etcd_config, read_node_file,
};
use crate::node_files::NodeFiles;
use crate::static_pod::StaticPod;

const CONFIG_DIR: &str = "/etc/kubernetes";
const MANIFEST: &str = "/etc/kubernetes/manifests/etcd-pod.yaml";
const RESOURCES: &str = "/etc/kubernetes/static-pod-resources";
/// The encryption configuration, if enabled, relative to the API server's revision directory.
const ENCRYPTION_CONFIG: &str = "secrets/encryption-config/encryption-config";
const API_SERVER: &str = "kube-apiserver";
const COMPONENTS: [&str; 4] = [
    API_SERVER,
    "kube-controller-manager",
    "kube-scheduler",
    "etcd",
];

pub(super) fn find(files: &dyn NodeFiles) -> Result<Option<LocatedEtcd>, PlatformError> {
    let Some(manifest) = read_node_file(files, MANIFEST)? else {
        return Ok(None);
    };
    let incomplete = |problem: String| PlatformError::incomplete(MANIFEST, problem);
    // In a two-node cluster with fencing, Pacemaker runs etcd outside the pod
    // (ClusterLabs/resource-agents: `heartbeat/podman-etcd`). The remaining containers still have
    // etcd's variables and mounts.
    let (pod, is_in_pod) = match StaticPod::parse(&manifest, "etcd") {
        Ok(pod) => (pod, true),
        Err(problem) => match StaticPod::parse(&manifest, "etcdctl") {
            Ok(pod) => (pod, false),
            Err(_) => return Err(incomplete(problem.0)),
        },
    };
    let variable = |name: &str| {
        pod.variable(name).ok_or_else(|| {
            incomplete(format!(
                "the etcd container does not set the environment variable {name}"
            ))
        })
    };
    let certificate = |name: &str| variable(name).map(|path| pod.host_path(path));
    let ca = certificate("ETCDCTL_CACERT")?;
    let data_dir = pod.host_path(variable("ETCD_DATA_DIR")?);
    let endpoint = if is_in_pod {
        endpoint(&pod)
    } else {
        endpoint_from_data_dir(files, &data_dir)?
    };
    let member = MemberCandidate {
        platform: Platform::OpenShift,
        found_in: vec![MANIFEST.into()],
        endpoint: endpoint
            .ok_or_else(|| incomplete("etcd's --listen-client-urls flag is not set".into()))?,
        ca: Some(ca),
        clients: vec![(certificate("ETCDCTL_CERT")?, certificate("ETCDCTL_KEY")?)],
        data_dir: Some(data_dir),
        resources: Vec::new(),
        api_server: ApiServerConfig::default(),
    };
    let mut etcd = member.resolve(files)?;
    etcd.archive_root = CONFIG_DIR.into();
    for component in COMPONENTS {
        match revision_dir(files, component)? {
            Some(dir) => {
                if component == API_SERVER {
                    etcd.read_encryption(&format!("{dir}/{ENCRYPTION_CONFIG}"), files);
                }
                etcd.resources.push(dir);
            }
            None => etcd.missing.push(format!(
                "{component} is missing from the archive: {RESOURCES}/{component}-pod-N does not exist"
            )),
        }
    }
    Ok(Some(etcd))
}

/// Extracts the endpoint from etcd's start script. etcd listens on all addresses, but in the oldest
/// versions its certificate covers `localhost` and not the loopback address.
fn endpoint(pod: &StaticPod) -> Option<String> {
    let script = pod.command_line().join(" ");
    let words: Vec<_> = script.split_whitespace().map(String::from).collect();
    let settings = FlagSettings::from_words(&words);
    local_url(settings.get("listen-client-urls")?).map(|url| with_localhost(&url))
}

fn with_localhost(url: &str) -> String {
    url.replace("://127.0.0.1:", "://localhost:")
}

/// Reads the endpoint from the `config.yaml` in etcd's data directory.
fn endpoint_from_data_dir(
    files: &dyn NodeFiles,
    data_dir: &str,
) -> Result<Option<String>, PlatformError> {
    let path = format!("{}/config.yaml", data_dir.trim_end_matches('/'));
    let missing =
        "file not found; Pacemaker manages etcd on this node and may not have started it yet";
    let settings =
        read_etcd_config(files, &path)?.ok_or_else(|| PlatformError::incomplete(&path, missing))?;
    Ok(settings.endpoint().map(|url| with_localhost(&url)))
}

/// Returns the revision directory that the component's manifest refers to, or else the newest one.
/// After a restore, etcd's manifest refers to none.
fn revision_dir(files: &dyn NodeFiles, component: &str) -> Result<Option<String>, PlatformError> {
    let manifest = read_node_file(
        files,
        &format!("{CONFIG_DIR}/manifests/{component}-pod.yaml"),
    )?;
    let prefix = format!("{component}-pod-");
    let named = manifest.and_then(|text| {
        let (_, rest) = text.split_once(&format!("{RESOURCES}/{prefix}"))?;
        let digits = rest
            .find(|c: char| !c.is_ascii_digit())
            .unwrap_or(rest.len());
        rest.get(..digits).map(|number| format!("{prefix}{number}"))
    });
    let existing = files.list_dir(RESOURCES);
    let newest = existing
        .iter()
        .filter_map(|name| Some((name.strip_prefix(&prefix)?.parse::<u64>().ok()?, name)))
        .max();
    Ok(named
        .filter(|name| existing.contains(name))
        .or(newest.map(|(_, name)| name.clone()))
        .map(|name| format!("{RESOURCES}/{name}")))
}
