//! Manages a temporary pod that reads the backup volume of a lost node.

use crate::workloads::pod_spec::{
    exclude_node_affinity, in_service_tolerations, pvc_volume, restricted_security_context,
    runtime_seccomp, volume_mount,
};
use crate::workloads::volume_stateful_set::volume_claim_name;
use cluster_client::api_error_message;
use cluster_client::lenient_decode;
use cluster_client::lenient_decode::MaybeParsed;
use cluster_client::object_names::{
    AGENT_ACCOUNT, BACKUP_VOLUME, NODE_ANNOTATION, SERVER_APP, SERVER_DAEMON_SET, VOLUME_CONTAINER,
    VOLUME_MOUNT,
};
use cluster_client::pods::failure_diagnosis::pod_problem;
use cluster_client::pods::server_lookup::ServerPod;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{
    Container, Node, PersistentVolumeClaim, Pod, PodSecurityContext, PodSpec,
};
use kube::api::{Api, DeleteParams, ListParams, ObjectMeta, PostParams};
use kube::{Client, ResourceExt};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The pod's `app` label.
pub(crate) const APP: &str = "etcd-backup-volume-reader";
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// A volume may have to be detached from the lost node first.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pod's lifetime, in case its creator fails to delete it. This also limits an export.
const POD_DEADLINE_S: i64 = 3 * 3600;

/// Returns the name of a node's PersistentVolumeClaim, if it exists. The node annotation must match
/// too, because the user may give the node name in its dotless form from the claim's name.
pub(crate) async fn find_claim(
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
pub(crate) async fn unfenced_reason(
    client: &Client,
    node: &str,
) -> Result<Option<String>, kube::Error> {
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

/// Why the pod that reads a backup volume cannot be created or started.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct VolumeReaderError(String);

/// Creates the pod on a node other than `lost_node`.
pub(crate) async fn create(
    client: &Client,
    namespace: &str,
    pvc: &str,
    lost_node: &str,
) -> Result<ServerPod, VolumeReaderError> {
    let failed = |error: kube::Error| VolumeReaderError(api_error_message(&error));
    let sets: Api<MaybeParsed<DaemonSet>> = Api::namespaced(client.clone(), namespace);
    let params = ListParams::default().labels(&format!("app={SERVER_APP}"));
    let (sets, _) = lenient_decode::list(&sets, &params).await.map_err(failed)?;
    let set = sets
        .iter()
        .find(|set| set.name_any().starts_with(SERVER_DAEMON_SET));
    let image = set.and_then(|set| {
        let pod = set.spec.as_ref()?.template.spec.as_ref()?;
        pod.containers.first()?.image.clone()
    });
    let image = image.ok_or_else(|| {
        VolumeReaderError(format!(
            "cannot determine the image for the volume reader pod: DaemonSet {SERVER_DAEMON_SET} \
             not found in namespace {namespace}"
        ))
    })?;
    let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let created = pods
        .create(&PostParams::default(), &pod(&image, pvc, lost_node))
        .await;
    Ok(ServerPod {
        namespace: namespace.into(),
        name: created.map_err(failed)?.name_any(),
        container: VOLUME_CONTAINER,
    })
}

pub(crate) async fn wait_until_running(
    client: &Client,
    pod: &ServerPod,
) -> Result<(), VolumeReaderError> {
    let pods: Api<Pod> = Api::namespaced(client.clone(), &pod.namespace);
    let name = &pod.name;
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    loop {
        let current = pods.get_opt(name).await;
        let current = current.map_err(|error| VolumeReaderError(api_error_message(&error)))?;
        let current =
            current.ok_or_else(|| VolumeReaderError(format!("pod {name} was deleted")))?;
        let phase = current
            .status
            .as_ref()
            .and_then(|status| status.phase.clone());
        if phase.as_deref() == Some("Running") {
            return Ok(());
        }
        if Instant::now() > deadline || phase.as_deref() == Some("Failed") {
            let problem = pod_problem(&current).unwrap_or_else(|| "the pod did not start".into());
            return Err(VolumeReaderError(format!(
                "cannot read the backup volume from pod {name}: {problem}. If the \
                 PersistentVolume uses node-local storage, it cannot be mounted on another node"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Deletes the pod. Errors are ignored, because the pod exits after `POD_DEADLINE_S` anyway.
pub(crate) async fn delete(client: &Client, pod: &ServerPod) {
    let pods: Api<Pod> = Api::namespaced(client.clone(), &pod.namespace);
    let _ = pods.delete(&pod.name, &DeleteParams::default()).await;
}

/// Builds an idle pod in which commands can be run.
pub(crate) fn pod(image: &str, pvc: &str, lost_node: &str) -> Pod {
    Pod {
        metadata: ObjectMeta {
            generate_name: Some(format!("{APP}-")),
            labels: Some(BTreeMap::from([("app".into(), APP.into())])),
            ..ObjectMeta::default()
        },
        spec: Some(PodSpec {
            restart_policy: Some("Never".into()),
            active_deadline_seconds: Some(POD_DEADLINE_S),
            tolerations: Some(in_service_tolerations()),
            affinity: Some(exclude_node_affinity(lost_node)),
            // The account is only used for its pull secrets.
            service_account_name: Some(AGENT_ACCOUNT.into()),
            automount_service_account_token: Some(false),
            security_context: Some(PodSecurityContext {
                run_as_user: Some(0),
                seccomp_profile: Some(runtime_seccomp()),
                ..PodSecurityContext::default()
            }),
            containers: vec![Container {
                name: VOLUME_CONTAINER.into(),
                image: Some(image.into()),
                args: Some(vec![
                    "backup-server".into(),
                    "--enabled=false".into(),
                    format!("--backup-path={VOLUME_MOUNT}"),
                ]),
                security_context: Some(restricted_security_context(&[])),
                volume_mounts: Some(vec![volume_mount(BACKUP_VOLUME, VOLUME_MOUNT, true)]),
                ..Container::default()
            }],
            volumes: Some(vec![pvc_volume(BACKUP_VOLUME, pvc)]),
            ..PodSpec::default()
        }),
        ..Pod::default()
    }
}
