//! Finds the pod that mounts a node's backup volume, or creates one if the node is lost.

use super::error::{ExportError, ExportEvent};
use crate::workloads::volume_stateful_set::{volume_claim_name, volume_reader_pod};
use cluster_client::cluster_info::read_namespace;
use cluster_client::lenient_decode::{self, MaybeParsed};
use cluster_client::object_names::{NODE_ANNOTATION, SERVER_DAEMON_SET, VOLUME_CONTAINER};
use cluster_client::pods::exec::RESPONSE_TIMEOUT;
use cluster_client::pods::failure_diagnosis::pod_problem;
use cluster_client::pods::server_lookup::{self, ServerPod, server_image, server_selector};
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, Pod};
use kube::api::{Api, DeleteParams, PostParams};
use kube::{Client, ResourceExt};
use std::time::{Duration, Instant};

const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// A volume may have to be detached from the lost node first.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct VolumePod {
    pods: Api<Pod>,
    pub(super) pod: ServerPod,
    /// Whether this export created the pod and must delete it.
    is_temporary: bool,
}

impl VolumePod {
    pub(super) async fn find_or_create(
        client: &Client,
        node: &str,
        notify: &dyn Fn(ExportEvent<'_>),
    ) -> Result<VolumePod, ExportError> {
        let lookup = async {
            let namespace = read_namespace(client).await?;
            let pod = server_lookup::find_volume_pod(client, namespace, node).await?;
            Ok::<_, kube::Error>((namespace, pod))
        };
        let (namespace, found) = tokio::time::timeout(RESPONSE_TIMEOUT, lookup)
            .await
            .map_err(ExportError::ApiServerTimeout)??;
        let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
        let volume_pod = |pod, is_temporary| VolumePod {
            pods: pods.clone(),
            pod,
            is_temporary,
        };
        if let Some(pod) = found {
            return Ok(volume_pod(pod, false));
        }
        let Some(pvc) = find_claim(client, namespace, node).await? else {
            return Err(ExportError::NoVolume(node.into()));
        };
        if let Some(reason) = unfenced_reason(client, node).await? {
            return Err(ExportError::NotFenced {
                node: node.into(),
                reason,
            });
        }
        notify(ExportEvent::CreatingPod { node, pvc: &pvc });
        let reader = volume_reader_pod(&reader_image(client, namespace).await?, &pvc, node);
        let created = pods.create(&PostParams::default(), &reader).await?;
        let pod = ServerPod {
            namespace: namespace.into(),
            name: created.name_any(),
            container: VOLUME_CONTAINER,
        };
        Ok(volume_pod(pod, true))
    }

    pub(super) async fn wait_until_running(&self) -> Result<(), ExportError> {
        let name = &self.pod.name;
        let deadline = Instant::now() + STARTUP_TIMEOUT;
        loop {
            let current = self.pods.get_opt(name).await?;
            let current = current.ok_or_else(|| ExportError::VolumePodDeleted(name.clone()))?;
            let status = current.status.as_ref();
            let phase = status.and_then(|status| status.phase.as_deref());
            if phase == Some("Running") {
                return Ok(());
            }
            if Instant::now() > deadline || phase == Some("Failed") {
                return Err(ExportError::VolumePodNotRunning {
                    pod: name.clone(),
                    problem: pod_problem(&current).unwrap_or("the pod did not start".into()),
                });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Deletes the pod if this export created it. Errors are ignored, because the pod exits at its
    /// deadline anyway.
    pub(super) async fn clean_up(&self) {
        if self.is_temporary {
            let params = DeleteParams::default();
            let _ = self.pods.delete(&self.pod.name, &params).await;
        }
    }
}

async fn reader_image(client: &Client, namespace: &str) -> Result<String, ExportError> {
    let sets = lenient_decode::list_in(client, namespace, &server_selector()).await?;
    let is_ours = |set: &&DaemonSet| set.name_any().starts_with(SERVER_DAEMON_SET);
    let image = sets.iter().find(is_ours).and_then(server_image);
    image.ok_or_else(|| ExportError::NoReaderImage {
        namespace: namespace.into(),
    })
}

/// Returns the name of a node's PersistentVolumeClaim, if it exists. The node annotation must match
/// too, because the user may give the node name in its dotless form from the claim's name.
async fn find_claim(
    client: &Client,
    namespace: &str,
    node: &str,
) -> Result<Option<String>, kube::Error> {
    let name = volume_claim_name(node);
    let claims: Api<MaybeParsed<PersistentVolumeClaim>> =
        Api::namespaced(client.clone(), namespace);
    let claim = lenient_decode::get(&claims, &name).await?;
    let is_of_node = |claim: &PersistentVolumeClaim| {
        let claim_node = claim.annotations().get(NODE_ANNOTATION);
        claim_node.is_some_and(|claim_node| claim_node == node)
    };
    Ok(claim.filter(is_of_node).map(|_| name))
}

/// Returns why a node may still be using its volume, or `None` if the node is fenced.
async fn unfenced_reason(client: &Client, node: &str) -> Result<Option<String>, kube::Error> {
    let nodes: Api<MaybeParsed<Node>> = Api::all(client.clone());
    let Some(object) = lenient_decode::get(&nodes, node).await? else {
        return Ok(None);
    };
    let status = object.status.unwrap_or_default();
    let mut conditions = status.conditions.iter().flatten();
    if conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True") {
        return Ok(Some(format!(
            "Node {node} is still in the cluster and is Ready"
        )));
    }
    let taints = object.spec.and_then(|spec| spec.taints).unwrap_or_default();
    if taints.iter().any(|taint| taint.key == OUT_OF_SERVICE) {
        return Ok(None);
    }
    Ok(Some(format!("Node {node} is still in the cluster")))
}
