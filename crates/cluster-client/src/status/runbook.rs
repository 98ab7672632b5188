//! Collects cluster information for the printable runbook, and tracks when it was last generated.
//!
//! The user's command records that in a ConfigMap, so the operator needs no permissions for it.

use crate::cluster_info::{read_cluster_info, read_namespace};
use crate::error::ApiError;
use crate::lenient_decode::{self, MaybeParsed};
use crate::object_names::is_control_plane;
use crate::pods::server_lookup::{server_image, server_selector};
use cluster_api::offsite_target::OffsiteTarget;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Node, PersistentVolume};
use kube::api::{Api, ListParams, ObjectMeta, Patch, PatchParams};
use kube::{Client, ResourceExt};
use platform::Platform;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The ConfigMap's name, field manager and keys.
const NAME: &str = "etcd-lifeboat-runbook";
const RUNBOOK_FIELD_MANAGER: &str = "kubectl-lifeboat";
const WRITTEN_AT: &str = "writtenAt";
const NODES: &str = "nodes";
/// Maximum number of changes to list individually.
const MAX_CHANGES: usize = 10;

/// A control-plane node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RunbookNode {
    pub name: String,
    /// The node's `InternalIP`.
    pub address: String,
    /// The kubelet version.
    pub version: String,
    /// The container runtime and its version.
    #[serde(skip)]
    pub runtime: String,
    /// The operating system.
    #[serde(skip)]
    pub system: String,
}

/// A volume that holds copies of backups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunbookVolume {
    /// The name of the PersistentVolumeClaim.
    pub claim: String,
    /// The volume's location at the storage provider, or else its name.
    pub location: String,
}

/// The cluster information in a runbook.
#[derive(Debug, Clone)]
pub struct RunbookInputs {
    pub platform: Platform,
    pub namespace: String,
    /// All control-plane nodes, sorted by name.
    pub nodes: Vec<RunbookNode>,
    /// The backup volumes that the user can see.
    pub volumes: Vec<RunbookVolume>,
    /// The URLs of the off-site destinations that the user can see.
    pub destinations: Vec<String>,
    /// The image of the backup servers, if the user is allowed to see it.
    pub image: Option<String>,
}

/// When the runbook was last generated, and what has changed since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RunbookFreshness {
    /// By the clock of the machine that generated the runbook.
    pub written_at: String,
    /// Changes to the control-plane nodes.
    pub changes: Vec<String>,
}

pub async fn read_runbook_inputs(client: &Client) -> Result<RunbookInputs, kube::Error> {
    let info = read_cluster_info(client).await?;
    let namespace = info.namespace;
    // Omit whatever the user is not allowed to read.
    let sets = lenient_decode::list_in(client, &namespace, &server_selector()).await;
    let image = sets.unwrap_or_default().iter().find_map(server_image);
    let volumes: Api<MaybeParsed<PersistentVolume>> = Api::all(client.clone());
    let params = ListParams::default();
    let volumes = lenient_decode::list(&volumes, &params).await;
    let (volumes, _) = volumes.unwrap_or_default();
    let targets = Api::<OffsiteTarget>::all(client.clone())
        .list(&params)
        .await;
    let targets = targets.map(|list| list.items).unwrap_or_default();
    Ok(RunbookInputs {
        platform: info.platform,
        destinations: targets.into_iter().map(|target| target.spec.url).collect(),
        nodes: read_nodes(client).await?,
        volumes: volumes
            .iter()
            .filter_map(|volume| to_runbook_volume(volume, &namespace))
            .collect(),
        image,
        namespace,
    })
}

async fn read_nodes(client: &Client) -> Result<Vec<RunbookNode>, kube::Error> {
    let nodes: Api<MaybeParsed<Node>> = Api::all(client.clone());
    let (nodes, _) = lenient_decode::list(&nodes, &ListParams::default()).await?;
    let mut nodes: Vec<_> = nodes
        .iter()
        .filter(|node| is_control_plane(node.labels()))
        .map(to_runbook_node)
        .collect();
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(nodes)
}

fn to_runbook_node(node: &Node) -> RunbookNode {
    let status = node.status.clone().unwrap_or_default();
    let mut addresses = status.addresses.into_iter().flatten();
    let address = addresses.find(|address| address.type_ == "InternalIP");
    let info = status.node_info.unwrap_or_default();
    RunbookNode {
        name: node.name_any(),
        address: address.map(|address| address.address).unwrap_or_default(),
        version: info.kubelet_version,
        runtime: info.container_runtime_version,
        system: info.os_image,
    }
}

/// Describes a volume if its claim is in the operator's namespace.
fn to_runbook_volume(volume: &PersistentVolume, namespace: &str) -> Option<RunbookVolume> {
    let spec = volume.spec.as_ref()?;
    let claim = spec.claim_ref.as_ref()?;
    if claim.namespace.as_deref() != Some(namespace) {
        return None;
    }
    let csi = spec.csi.as_ref();
    let csi = csi.map(|csi| format!("{} {}", csi.driver, csi.volume_handle));
    let nfs = spec.nfs.as_ref();
    let nfs = nfs.map(|nfs| format!("{}:{}", nfs.server, nfs.path));
    let local = spec.local.as_ref().map(|local| local.path.clone());
    let location = csi.or(nfs).or(local);
    Some(RunbookVolume {
        claim: claim.name.clone().unwrap_or_default(),
        location: location.unwrap_or_else(|| volume.name_any()),
    })
}

/// Records that a runbook was generated for these nodes.
pub async fn record_generated(
    client: &Client,
    inputs: &RunbookInputs,
    now: Timestamp,
) -> Result<(), ApiError> {
    let nodes = serde_json::to_string(&inputs.nodes)
        .map_err(|error| ApiError::from(kube::Error::SerdeError(error)))?;
    let map = ConfigMap {
        metadata: ObjectMeta {
            name: Some(NAME.into()),
            namespace: Some(inputs.namespace.clone()),
            ..ObjectMeta::default()
        },
        data: Some(BTreeMap::from([
            (WRITTEN_AT.to_string(), format!("{now:.0}")),
            (NODES.to_string(), nodes),
        ])),
        ..ConfigMap::default()
    };
    let maps: Api<ConfigMap> = Api::namespaced(client.clone(), &inputs.namespace);
    let params = PatchParams::apply(RUNBOOK_FIELD_MANAGER).force();
    let written = maps.patch(NAME, &params, &Patch::Apply(&map)).await;
    written.map(|_| ()).map_err(ApiError::from)
}

/// Returns the status of the last runbook, or `None` if there is none or it cannot be read.
pub async fn read_status(client: &Client) -> Option<RunbookFreshness> {
    let namespace = read_namespace(client).await.ok()?;
    let maps: Api<ConfigMap> = Api::namespaced(client.clone(), namespace);
    let mut data = maps.get_opt(NAME).await.ok()??.data?;
    let before: Vec<RunbookNode> = serde_json::from_str(data.get(NODES)?).ok()?;
    let current = read_nodes(client).await.ok()?;
    Some(RunbookFreshness {
        written_at: data.remove(WRITTEN_AT)?,
        changes: changes(&before, &current),
    })
}

fn changes(before: &[RunbookNode], current: &[RunbookNode]) -> Vec<String> {
    let named =
        |nodes: &[RunbookNode], name: &str| nodes.iter().find(|node| node.name == name).cloned();
    let mut changes = Vec::new();
    for node in current {
        let name = &node.name;
        match named(before, name) {
            None => changes.push(format!("{name} was added")),
            Some(old) if old.address != node.address => {
                changes.push(format!("{name} has a new address"));
            }
            Some(old) if old.version != node.version => {
                changes.push(format!("the Kubernetes version of {name} has changed"));
            }
            Some(_) => {}
        }
    }
    for node in before {
        if named(current, &node.name).is_none() {
            changes.push(format!("{} was removed", node.name));
        }
    }
    let more = changes.len().saturating_sub(MAX_CHANGES);
    if more > 0 {
        changes.truncate(MAX_CHANGES);
        changes.push(format!("and {more} more"));
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_added_removed_and_changed_nodes() {
        let node = |name: &str, address: &str, version: &str| RunbookNode {
            name: name.into(),
            address: address.into(),
            version: version.into(),
            ..RunbookNode::default()
        };
        let before = ["a", "b", "c", "d"].map(|name| node(name, "10.0.0.1", "v1"));
        let mut now = before.to_vec();
        assert!(changes(&before, &now).is_empty());
        now[0] = node("e", "10.0.0.1", "v1");
        now[1].address = "10.0.0.2".into();
        now[2].version = "v2".into();
        let expected = [
            "e was added",
            "b has a new address",
            "the Kubernetes version of c has changed",
            "a was removed",
        ];
        assert_eq!(changes(&before, &now), expected);
    }
}
