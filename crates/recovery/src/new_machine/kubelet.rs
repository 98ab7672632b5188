//! Checks the Kubernetes software on a new machine, and has kubeadm configure its kubelet.
//!
//! `kubelet-start` is the only kubeadm phase that runs. It detects the container runtime, writes
//! local files and contacts no cluster (kubernetes/kubernetes:
//! `cmd/kubeadm/app/cmd/phases/init/kubelet.go`).

use crate::control_plane::programs::run;
use crate::error::{Result, bail, error_context, problem};
use crate::instructions::new_machine::KUBEADM_CONFIG;
use crate::new_machine::stored_cluster::StoredCluster;
use host::archived_node::ArchivedNode;
use platform::control_plane::{ControlPlane, ControlPlaneComponent};
use serde_json::{Value, json};
use std::net::IpAddr;
use std::path::Path;

/// Settings that belong to the old machine.
const MACHINE_FIELDS: [&str; 2] = ["containerRuntimeEndpoint", "providerID"];
const MACHINE_FLAGS: [&str; 4] = [
    "container-runtime-endpoint",
    "hostname-override",
    "node-ip",
    "provider-id",
];

/// Returns kubeadm's configuration file. The kubelet's own files take precedence over the
/// cluster-wide configuration.
pub(super) fn kubeadm_config(
    archive: &ArchivedNode,
    cluster: &StoredCluster,
    name: &str,
    address: IpAddr,
    port: Option<u16>,
) -> Result<String> {
    let own = archive.text("/var/lib/kubelet/config.yaml");
    let own: Option<Value> = own.and_then(|text| serde_saphyr::from_str(&text).ok());
    let mut kubelet = own.unwrap_or_else(|| cluster.kubelet.clone());
    let (Some(fields), Some(version)) =
        (kubelet.as_object_mut(), cluster.kubeadm.get("apiVersion"))
    else {
        bail!(
            "cannot read the ConfigMaps kubeadm-config and kubelet-config from the backup. They \
               are missing, or encrypted with a key that the backup does not contain"
        );
    };
    fields.retain(|field, _| !MACHINE_FIELDS.contains(&field.as_str()));
    // Without this file, no pod would start. kubeadm detects systemd-resolved again.
    fields.retain(|field, path| {
        field != "resolvConf"
            || path
                .as_str()
                .is_some_and(|path| path.is_empty() || Path::new(path).exists())
    });
    let old_flags = archive
        .text("/var/lib/kubelet/kubeadm-flags.env")
        .unwrap_or_default();
    let flags = old_flags.split(|char: char| char.is_whitespace() || char == '"');
    let flags = flags.filter_map(|flag| flag.strip_prefix("--")?.split_once('='));
    let flags = flags.filter(|(flag, _)| !MACHINE_FLAGS.contains(flag));
    let mut flags: Vec<_> = flags
        .map(|(flag, value)| json!({"name": flag, "value": value}))
        .collect();
    flags.push(json!({"name": "node-ip", "value": address}));
    let init = json!({
        "apiVersion": version,
        "kind": "InitConfiguration",
        "localAPIEndpoint": {"advertiseAddress": address, "bindPort": port},
        "nodeRegistration": {"name": name, "kubeletExtraArgs": flags},
    });
    Ok(format!(
        "---\n{init:#}\n---\n{:#}\n---\n{kubelet:#}\n",
        cluster.kubeadm
    ))
}

/// Checks kubeadm, the kubelet and the images. Returns rows for the plan.
pub(crate) fn check_software(
    control_plane: &ControlPlane,
    files: &ArchivedNode,
) -> Result<Vec<[String; 2]>> {
    let Some(config) = files.text(KUBEADM_CONFIG) else {
        return Ok(Vec::new());
    };
    let server = control_plane.component(ControlPlaneComponent::KubeApiserver);
    let needed = server.and_then(|server| minor_version(server.image_tag.as_deref()?));
    let mut rows = Vec::new();
    for (program, args) in [
        ("kubeadm", &["version", "--output=short"][..]),
        ("kubelet", &["--version"]),
    ] {
        let output = run(program, args)?;
        let version = output.split_whitespace().last().unwrap_or_default();
        let verdict = match needed {
            Some(needed) if minor_version(version) != Some(needed) => bail!(
                "this machine has {program} {version}, but the backup is from Kubernetes \
                 {needed}. Install that minor version"
            ),
            Some(_) => "matches the backup",
            None => "not compared, because the API server's image has no version tag",
        };
        rows.push([program.into(), format!("{version} ({verdict})")]);
    }
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, config)?;
    run(
        "kubeadm",
        &[
            "config",
            "validate",
            "--config",
            &file.path().to_string_lossy(),
        ],
    )
    .map_err(error_context("kubeadm rejects the cluster's configuration"))?;
    let listed = run("crictl", &["images", "--output=json"])
        .or_else(|_| run("ctr", &["--namespace=k8s.io", "images", "list", "--quiet"]));
    for image in control_plane
        .components
        .iter()
        .filter_map(|part| part.image.as_deref())
    {
        let state = match &listed {
            Ok(all) if all.split(['"', '\n']).any(|name| name == image) => "present",
            Ok(_) => "not on this machine; the kubelet must be able to pull it",
            Err(_) => "unknown; neither crictl nor ctr can reach a container runtime",
        };
        rows.push(["image".into(), format!("{image} ({state})")]);
    }
    Ok(rows)
}

/// Returns `1.37` for `v1.37.2`.
fn minor_version(version: &str) -> Option<&str> {
    let version = version.strip_prefix('v')?;
    version.get(..version.match_indices('.').nth(1)?.0)
}

pub(crate) fn start() -> Result<()> {
    run(
        "kubeadm",
        &["init", "phase", "kubelet-start", "--config", KUBEADM_CONFIG],
    )
    .and_then(|_| run("systemctl", &["enable", "kubelet.service"]))
    .map(drop)
    .map_err(|error| {
        problem!(
            "cannot start the kubelet: {error}\nFix the problem, in {KUBEADM_CONFIG} if \
             necessary, then run `etcd-lifeboat cluster-restore --resume`"
        )
    })
}
