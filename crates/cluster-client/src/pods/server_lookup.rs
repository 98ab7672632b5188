//! Finds backup server pods in which to run commands.
//!
//! A tenant could give a pod the same labels to intercept data, so a pod must be in the operator's
//! namespace and belong to one of the operator's DaemonSets.

use crate::cluster_info::read_namespace;
use crate::error::{ApiError, none_if_forbidden};
use crate::lenient_decode::{self, MaybeParsed};
use crate::object_names::{
    ETCD_POD_LABELS, ETCD_POD_NAMESPACE, SERVER_APP, SERVER_CONTAINER,
    SERVER_CONTAINER_ON_OPENSHIFT, SERVER_DAEMON_SET, VOLUME_CONTAINER, volume_set_name,
};
use cluster_api::resources::NodeBackup;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerPod {
    pub namespace: String,
    /// Name of the pod. It changes when the DaemonSet replaces the pod.
    pub name: String,
    /// The container in which commands run.
    pub container: &'static str,
}

/// Selects the backup servers' DaemonSets and pods.
pub fn server_selector() -> ListParams {
    ListParams::default().labels(&format!("app={SERVER_APP}"))
}

/// Returns the image that a DaemonSet of backup servers runs.
pub fn server_image(set: &DaemonSet) -> Option<String> {
    let pod = set.spec.as_ref()?.template.spec.as_ref()?;
    pod.containers.first()?.image.clone()
}

/// Finds the running backup server on a node.
pub async fn find_server_pod(client: &Client, node: &str) -> Result<Option<ServerPod>, ApiError> {
    let params = server_selector();
    let namespace = read_namespace(client)
        .await
        .map_err(|error| ApiError::new("determine the operator's namespace", &error))?;
    let failed = |kind: &'static str| {
        move |error: kube::Error| {
            ApiError::new(&format!("list {kind} in namespace {namespace}"), &error)
        }
    };
    let sets: Vec<DaemonSet> = lenient_decode::list_in(client, namespace, &params)
        .await
        .map_err(failed("backup server DaemonSets"))?;
    let owners: Vec<_> = sets
        .iter()
        .filter(|set| set.name_any().starts_with(SERVER_DAEMON_SET))
        .filter_map(ResourceExt::uid)
        .collect();
    let pods: Vec<Pod> = lenient_decode::list_in(client, namespace, &params)
        .await
        .map_err(failed("backup server pods"))?;
    if let Some(pod) = pods
        .iter()
        .find(|pod| is_running_server(pod, node, &owners))
    {
        return Ok(Some(ServerPod {
            namespace: namespace.into(),
            name: pod.name_any(),
            container: server_container(pod),
        }));
    }
    find_sidecar(client, node).await
}

fn server_container(pod: &Pod) -> &'static str {
    let mut containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    if containers.any(|container| container.name == SERVER_CONTAINER_ON_OPENSHIFT) {
        SERVER_CONTAINER_ON_OPENSHIFT
    } else {
        SERVER_CONTAINER
    }
}

/// Finds the sidecar in a node's etcd static pod. Returns `None` if listing pods is forbidden.
async fn find_sidecar(client: &Client, node: &str) -> Result<Option<ServerPod>, ApiError> {
    let params = ListParams::default().labels(ETCD_POD_LABELS);
    let listed = lenient_decode::list_in::<Pod>(client, ETCD_POD_NAMESPACE, &params).await;
    let action = format!("list etcd pods in namespace {ETCD_POD_NAMESPACE}");
    let pods = none_if_forbidden(listed).map_err(|error| ApiError::new(&action, &error))?;
    let found = pods.iter().flatten().find(|pod| has_sidecar(pod, node));
    Ok(found.map(|pod| ServerPod {
        namespace: ETCD_POD_NAMESPACE.into(),
        name: pod.name_any(),
        container: SERVER_CONTAINER,
    }))
}

/// Returns whether a pod is this node's static pod and has a backup server sidecar. Only a kubelet
/// can create a pod with this annotation and owner.
fn has_sidecar(pod: &Pod, node: &str) -> bool {
    let spec = pod.spec.clone().unwrap_or_default();
    let is_of_node = |owner: &OwnerReference| owner.kind == "Node" && owner.name == node;
    spec.node_name.as_deref() == Some(node)
        && pod
            .annotations()
            .contains_key("kubernetes.io/config.mirror")
        && pod.owner_references().iter().any(is_of_node)
        && spec
            .containers
            .iter()
            .any(|container| container.name == SERVER_CONTAINER)
}

/// Finds a node's volume pod, if it is ready.
pub async fn find_volume_pod(
    client: &Client,
    namespace: &str,
    node: &str,
) -> Result<Option<ServerPod>, kube::Error> {
    let name = format!("{}-0", volume_set_name(node));
    let pods: Api<MaybeParsed<Pod>> = Api::namespaced(client.clone(), namespace);
    let pod = lenient_decode::get(&pods, &name).await?;
    let is_running = pod.is_some_and(|pod| {
        let status = pod.status.clone().unwrap_or_default();
        // Check readiness, because the phase does not change when a node is lost.
        let is_ready = status
            .conditions
            .iter()
            .flatten()
            .any(|condition| condition.type_ == "Ready" && condition.status == "True");
        let is_stateful_set =
            |owner: &OwnerReference| owner.controller == Some(true) && owner.kind == "StatefulSet";
        is_ready
            && pod.metadata.deletion_timestamp.is_none()
            && pod.owner_references().iter().any(is_stateful_set)
    });
    Ok(is_running.then(|| ServerPod {
        namespace: namespace.into(),
        name,
        container: VOLUME_CONTAINER,
    }))
}

/// Returns whether a pod is running on `node` and belongs to one of the `owners` DaemonSets.
fn is_running_server(pod: &Pod, node: &str, owners: &[String]) -> bool {
    let pod_node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
    let phase = pod
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    let ours = pod.owner_references().iter().any(|owner| {
        owner.controller == Some(true) && owner.kind == "DaemonSet" && owners.contains(&owner.uid)
    });
    ours && pod_node == Some(node)
        && phase == Some("Running")
        && pod.metadata.deletion_timestamp.is_none()
}

/// Returns the nodes that have a `NodeBackup`, ordered by their latest backup, newest first.
pub async fn list_backup_nodes(client: &Client) -> Result<Vec<String>, ApiError> {
    let reports: Api<MaybeParsed<NodeBackup>> = Api::all(client.clone());
    let (mut reports, _) = match lenient_decode::list(&reports, &ListParams::default()).await {
        // The CRD is not installed.
        Err(kube::Error::Api(status)) if status.code == 404 => return Ok(Vec::new()),
        listed => listed.map_err(|error| ApiError::new("list NodeBackups", &error))?,
    };
    let newest = |node: &NodeBackup| {
        // The first entry is the node's own newest backup. Imported backups may follow.
        let mut backups = node.status.iter().flat_map(|status| &status.backups);
        std::cmp::Reverse(backups.next().map(|backup| backup.name.clone()))
    };
    reports.sort_by_key(newest);
    Ok(reports.iter().map(ResourceExt::name_any).collect())
}

/// Reads the `NodeBackup` of a node. Returns `None` if it does not exist or cannot be parsed.
pub async fn node_backup(client: &Client, node: &str) -> Result<Option<NodeBackup>, ApiError> {
    let api: Api<MaybeParsed<NodeBackup>> = Api::all(client.clone());
    match lenient_decode::get(&api, node).await {
        // The CRD is not installed.
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
        found => found.map_err(|error| ApiError::new(&format!("read NodeBackup/{node}"), &error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn sidecar_must_be_in_own_static_pod() {
        let pod = |annotation: &str, owner: &str, node: &str, container: &str| -> Pod {
            serde_json::from_value(json!({
                "metadata": {
                    "name": "etcd-a",
                    "annotations": {annotation: "1"},
                    "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": owner, "uid": "1"}],
                },
                "spec": {"nodeName": node, "containers": [{"name": "etcd"}, {"name": container}]},
            }))
            .unwrap()
        };
        let mirror = "kubernetes.io/config.mirror";
        assert!(has_sidecar(&pod(mirror, "a", "a", SERVER_CONTAINER), "a"));
        for other in [
            pod("x", "a", "a", SERVER_CONTAINER),
            pod(mirror, "b", "a", SERVER_CONTAINER),
            pod(mirror, "a", "b", SERVER_CONTAINER),
            pod(mirror, "a", "a", "x"),
        ] {
            assert!(!has_sidecar(&other, "a"));
        }
    }

    #[test]
    fn impostor_pods_are_rejected() {
        let pod = |owner: serde_json::Value| -> Pod {
            serde_json::from_value(json!({
                "metadata": {"name": "p", "labels": {"app": SERVER_APP}, "ownerReferences": [owner]},
                "spec": {"nodeName": "a", "containers": []},
                "status": {"phase": "Running"},
            }))
            .unwrap()
        };
        let owner = |kind: &str, uid: &str, controller: bool| json!({"apiVersion": "apps/v1", "kind": kind, "name": "x", "uid": uid, "controller": controller});
        let ours = ["1".to_string()];
        assert!(is_running_server(
            &pod(owner("DaemonSet", "1", true)),
            "a",
            &ours
        ));
        for (other, node) in [
            (owner("DaemonSet", "2", true), "a"),
            (owner("ReplicaSet", "1", true), "a"),
            (owner("DaemonSet", "1", false), "a"),
            (owner("DaemonSet", "1", true), "b"),
        ] {
            assert!(!is_running_server(&pod(other), node, &ours));
        }
    }
}
