//! Gives each control-plane node a StatefulSet that copies its backups to a volume, if enabled.
//! Backups to the local disk are unaffected.
//!
//! Volumes are never deleted. A StatefulSet is deleted when its node is removed or volumes are
//! disabled, but its PersistentVolumeClaim remains until an administrator deletes it.

use super::reconcile_loop::{self, CachedResult};
use super::volume_health::{VolumeHealth, summarize_volumes, volume_health};
use crate::cache::Cache;
use crate::context::{Context, ExtraStatusFields};
use crate::options::VOLUMES as NAME;
use crate::workloads::volume_stateful_set::{
    VolumeClaimSettings, volume_claim_name, volume_stateful_set,
};
use cluster_api::annotations::placement::{
    BackupVolumeDecision, ClusterStorageInfo, DEFAULT_VOLUME_SIZE, PlacementAnnotations,
    StorageMode, decide_volumes,
};
use cluster_api::conditions::{ConditionType, StatusReason};
use cluster_api::freshness::truncate_message;
use cluster_api::resources::{Backup, DEFAULT_BACKUP};
use cluster_api::validation::validate;
use cluster_client::cluster_info::read_infrastructure;
use cluster_client::error::ignore_not_found;
use cluster_client::node_backup_times::{creation_time, last_write_time};
use cluster_client::object_names::{VOLUME_MANAGER, volume_set_name};
use cluster_client::status::conditions::ConditionUpdate;
use futures::FutureExt;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::storage::v1::{CSIDriver, StorageClass};
use kube::api::{Api, DeleteParams, ListParams};
use kube::{Resource, ResourceExt};
use policy::metadata::is_valid_origin;
use policy::retention::rules::RetentionLimit;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use text::shell::ShellCommand;

const MANAGER: &str = "etcd-lifeboat-operator-volumes";
const CONDITION: ConditionType = ConditionType::VolumesDegraded;
const DEFAULT_CLASS_ANNOTATION: &str = "storageclass.kubernetes.io/is-default-class";
/// StorageClasses, CSI drivers and the infrastructure are polled at this interval, or more often
/// while one is missing.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
const MISSING_POLL_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) async fn run(context: Arc<Context>, cache: Arc<Cache>) {
    let provisioned = CachedResult::default();
    let act = || reconcile(&context, &cache, &provisioned).boxed();
    reconcile_loop::run(&context, &cache, NAME, act).await;
}

/// The watched state that determines which volumes are provisioned.
#[derive(Debug, PartialEq)]
struct ProvisionInputs {
    uid: Option<String>,
    generation: Option<i64>,
    annotations: BTreeMap<String, String>,
    nodes: BTreeSet<String>,
    /// StatefulSet generations by name, to detect changes by other clients.
    sets: BTreeMap<String, Option<i64>>,
}

#[derive(Debug, Clone)]
enum ProvisionOutcome {
    /// Every node has a StatefulSet. `note` describes a change that could not be applied.
    Volumes { note: Option<String> },
    /// Volumes are disabled for this reason.
    Disabled(String),
    /// Volumes are enabled, but a prerequisite is missing or invalid.
    Invalid(String),
}

impl ProvisionOutcome {
    fn cache_ttl(&self) -> Duration {
        match self {
            ProvisionOutcome::Invalid(_) => MISSING_POLL_INTERVAL,
            ProvisionOutcome::Volumes { .. } | ProvisionOutcome::Disabled(_) => POLL_INTERVAL,
        }
    }
}

async fn reconcile(
    context: &Context,
    cache: &Cache,
    provisioned: &CachedResult<ProvisionInputs, ProvisionOutcome>,
) -> Result<(), kube::Error> {
    let backup = cache.backup(DEFAULT_BACKUP);
    let Some(backup) = backup.filter(|_| context.options.automated_backup) else {
        context.state.update(|state| state.volumes.clear());
        return delete_sets(context, cache, &BTreeSet::new()).await;
    };
    // `periodic_backup` reports invalid annotations. Leave the volumes unchanged.
    let Ok(placement) = PlacementAnnotations::from_annotations(backup.annotations()) else {
        return Ok(());
    };
    let Ok(valid) = validate(DEFAULT_BACKUP, &backup.spec) else {
        return Ok(());
    };
    let nodes = cache.control_plane();
    let nodes: BTreeSet<_> = nodes.iter().map(|node| node.name_any()).collect();
    let sets = cache.volume_sets.state();
    let generation_of = |set: &Arc<StatefulSet>| (set.name_any(), set.metadata.generation);
    let inputs = ProvisionInputs {
        uid: backup.uid(),
        generation: backup.metadata.generation,
        annotations: backup.annotations().clone(),
        nodes: nodes.clone(),
        sets: sets.iter().map(generation_of).collect(),
    };
    let provisioning = provision_volumes(context, cache, &backup, &placement, valid.policy, &nodes);
    let provisioned = provisioned.get(inputs, ProvisionOutcome::cache_ttl, provisioning);
    let (is_degraded, reason, message) = match provisioned.await? {
        ProvisionOutcome::Invalid(problem) => {
            let none = nodes.iter().map(|node| (node.clone(), false)).collect();
            context.state.update(|state| state.volumes = none);
            (true, StatusReason::Invalid, problem)
        }
        ProvisionOutcome::Disabled(why) => {
            context.state.update(|state| state.volumes.clear());
            (false, StatusReason::AsExpected, why)
        }
        ProvisionOutcome::Volumes { note } => evaluate_volumes(context, cache, &nodes, note),
    };
    let update = ConditionUpdate::new(CONDITION, is_degraded, reason, message);
    let extra = ExtraStatusFields::default();
    context
        .write_condition(&backup, MANAGER, &update, extra)
        .await
}

/// Applies a StatefulSet for each node, if volumes are enabled and available.
async fn provision_volumes(
    context: &Context,
    cache: &Cache,
    backup: &Backup,
    placement: &PlacementAnnotations,
    policy: RetentionLimit,
    nodes: &BTreeSet<String>,
) -> Result<ProvisionOutcome, kube::Error> {
    let mode = placement.storage.unwrap_or(context.options.storage);
    // Local storage needs no API requests.
    let environment = match mode {
        StorageMode::Auto | StorageMode::HostPath => ClusterStorageInfo::default(),
        StorageMode::AutoPvc | StorageMode::Pvc => read_storage_environment(context).await?,
    };
    let class = match decide_volumes(mode, placement.storage_class.as_deref(), &environment) {
        Err(problem) => return Ok(ProvisionOutcome::Invalid(problem.to_string())),
        Ok(BackupVolumeDecision::None(reason)) => {
            delete_sets(context, cache, &BTreeSet::new()).await?;
            return Ok(ProvisionOutcome::Disabled(reason));
        }
        Ok(BackupVolumeDecision::Class(class)) => class,
    };
    let classes: Api<StorageClass> = Api::all(context.client.clone());
    let Some(storage_class) = classes.get_opt(&class).await? else {
        return Ok(ProvisionOutcome::Invalid(format!(
            "StorageClass {class:?} not found; create it, or choose one from `kubectl get \
             storageclasses`"
        )));
    };
    let volume = VolumeClaimSettings {
        read_write_once_pod: is_csi(context, &storage_class.provisioner).await?,
        size: placement
            .volume_size
            .clone()
            .unwrap_or_else(|| DEFAULT_VOLUME_SIZE.into()),
        class,
    };
    let owner = backup.controller_owner_ref(&context.cluster.group);
    let sets = cache.volume_sets.state();
    let mut note = None;
    for node in nodes {
        let mut set = volume_stateful_set(
            &context.options,
            &context.cluster.namespace,
            node,
            &volume,
            policy,
            owner.as_ref(),
        );
        match context.apply(&set).await {
            // A volume's class, size and access mode are immutable. Apply everything else.
            Err(kube::Error::Api(status)) if status.code == 422 => {
                let name = set.name_any();
                let delete = ShellCommand::new("kubectl")
                    .option("-n", &context.cluster.namespace)
                    .literal("delete")
                    .arg(format!("statefulset/{name}"))
                    .arg(format!("pvc/{}", volume_claim_name(node)));
                let message = format!(
                    "cannot change the StorageClass, size or access mode of an existing volume. \
                     To recreate the volume for node {node}, run `{delete}`. This deletes all \
                     backups on the volume. Backups on the node's local disk are not affected"
                );
                note.get_or_insert(message);
                let known = sets.iter().find(|set| set.name_any() == name);
                let claims =
                    known.and_then(|set| set.spec.as_ref()?.volume_claim_templates.clone());
                if let Some(spec) = &mut set.spec {
                    spec.volume_claim_templates = claims;
                }
                context.apply(&set).await?;
            }
            applied => applied?,
        }
    }
    delete_sets(context, cache, nodes).await?;
    Ok(ProvisionOutcome::Volumes { note })
}

/// Evaluates every node's volume from the cache.
fn evaluate_volumes(
    context: &Context,
    cache: &Cache,
    nodes: &BTreeSet<String>,
    note: Option<String>,
) -> (bool, StatusReason, String) {
    let now = Timestamp::now();
    let sets = cache.volume_sets.state();
    let pods = cache.pods.state();
    let reports = cache.node_backups.state();
    let mut waiting = Vec::new();
    let mut problems = BTreeMap::new();
    for node in nodes {
        let report = reports.iter().find(|report| report.name_any() == *node);
        let status = report.and_then(|report| report.status.as_ref()?.volume.as_ref());
        let set = sets
            .iter()
            .find(|set| set.name_any() == volume_set_name(node));
        let since = set.map(|set| creation_time(&set.metadata));
        let reported_at = report.and_then(|report| last_write_time(report, VOLUME_MANAGER));
        match volume_health(node, status.zip(reported_at), &pods, since, now) {
            VolumeHealth::Healthy => {}
            VolumeHealth::Pending => waiting.push(node.clone()),
            VolumeHealth::Failed(problem) => {
                problems.insert(node.clone(), truncate_message(&problem));
            }
        }
    }
    let copied = |node: &String| (node.clone(), !problems.contains_key(node));
    let copied = nodes.iter().map(copied).collect();
    context.state.update(|state| state.volumes = copied);
    match (problems.is_empty(), note) {
        (true, Some(note)) => (true, StatusReason::VolumeProblem, note),
        _ => summarize_volumes(nodes.len(), &waiting, &problems),
    }
}

/// Returns whether a provisioner is a CSI driver. Other provisioners, such as
/// `kubernetes.io/no-provisioner`, have names that are invalid for a driver.
async fn is_csi(context: &Context, provisioner: &str) -> Result<bool, kube::Error> {
    if !is_valid_origin(provisioner) {
        return Ok(false);
    }
    let drivers: Api<CSIDriver> = Api::all(context.client.clone());
    Ok(drivers.get_opt(provisioner).await?.is_some())
}

async fn read_storage_environment(context: &Context) -> Result<ClusterStorageInfo, kube::Error> {
    let classes: Api<StorageClass> = Api::all(context.client.clone());
    let classes = classes.list(&ListParams::default()).await?;
    let default_class = classes
        .iter()
        .filter(|class| {
            let annotation = class.annotations().get(DEFAULT_CLASS_ANNOTATION);
            annotation.is_some_and(|value| value == "true")
        })
        // If there are several defaults, Kubernetes uses the newest.
        .max_by_key(|class| class.creation_timestamp().map(|time| time.0))
        .map(ResourceExt::name_any);
    let (infrastructure, single_node) = read_infrastructure(&context.client).await?;
    Ok(ClusterStorageInfo {
        infrastructure,
        single_node,
        default_class,
    })
}

/// Deletes the StatefulSets of nodes not in `nodes`, retaining their PersistentVolumeClaims.
async fn delete_sets(
    context: &Context,
    cache: &Cache,
    nodes: &BTreeSet<String>,
) -> Result<(), kube::Error> {
    let desired: BTreeSet<_> = nodes.iter().map(|node| volume_set_name(node)).collect();
    let sets: Api<StatefulSet> = context.namespaced();
    for set in cache.volume_sets.state() {
        let name = set.name_any();
        if desired.contains(&name) || set.metadata.deletion_timestamp.is_some() {
            continue;
        }
        tracing::info!(
            "deleting StatefulSet {name} because its node was removed or backup volumes \
             were disabled; the PersistentVolumeClaim is retained"
        );
        let params = DeleteParams::background();
        ignore_not_found(context.write(sets.delete(&name, &params)).await)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake_api_server::FakeApiServer;
    use crate::options::{EnabledControllers, OperatorOptions};
    use cluster_api::api_group::ApiGroup;
    use cluster_client::cluster_info::ClusterInfo;
    use cluster_client::leader_election::LeaderLease;
    use platform::Platform;
    use serde_json::{Value, json};
    use tokio::task::JoinSet;

    fn fake_response(path: &str) -> Option<Value> {
        let list = |items: Value| json!({"metadata": {"resourceVersion": "1"}, "items": items});
        let role = json!({"node-role.kubernetes.io/control-plane": ""});
        let annotations = json!({"lifeboat.etcd.io/storage-class": "local"});
        let backup = json!({
            "metadata": {"name": "default", "annotations": annotations},
            "spec": {"etcd": {}},
        });
        let name = path.rsplit('/').next()?;
        Some(match name {
            "nodes" => list(json!([{"metadata": {"name": "a", "labels": role}}])),
            "backups" => list(json!([backup])),
            "status" => backup,
            "local" => json!({
                "metadata": {"name": "local"},
                "provisioner": "kubernetes.io/no-provisioner",
            }),
            // The Lease does not exist yet.
            "etcd-lifeboat-operator" => return None,
            _ => list(json!([])),
        })
    }

    #[tokio::test]
    async fn unrelated_changes_cause_no_volume_requests() {
        let server = FakeApiServer::new(fake_response);
        let client = server.client();
        let options = OperatorOptions {
            image: "image:1".into(),
            drill_image: None,
            automated_backup: true,
            identity: "a".into(),
            controllers: EnabledControllers::all(),
            layout: None,
            node_directories: Vec::new(),
            storage: StorageMode::Pvc,
            secure_metrics: false,
            volume_flags: Vec::new(),
            server_flags: Vec::new(),
            backup_flags: Vec::new(),
        };
        let cluster = ClusterInfo {
            platform: Platform::Kubeadm,
            layout: platform::NodeFileLayout::StaticPod,
            has_etcd_user: false,
            namespace: "etcd-lifeboat".into(),
            external: false,
            etcd_backup_problem: None,
            group: ApiGroup::Lifeboat,
        };
        let (namespace, group) = (cluster.namespace.clone(), cluster.group);
        let lease = LeaderLease::acquire(&client, &namespace, "a", group).await;
        let state = Arc::default();
        let mut watches = JoinSet::new();
        let cache = Cache::start(&client, &namespace, group, &state, &mut watches);
        let context = Context::new(client, options, cluster, Arc::new(lease), state);
        cache.ready().await;
        let provisioned = CachedResult::default();
        for _ in 0..50 {
            reconcile(&context, &cache, &provisioned).await.unwrap();
        }
        let asked = server.requests();
        let of_volumes = |request: &&String| {
            request.contains("/storage.k8s.io/") || request.starts_with("PATCH /apis/apps/")
        };
        let asked: Vec<_> = asked.iter().filter(of_volumes).collect();
        let set = "PATCH /apis/apps/v1/namespaces/etcd-lifeboat/statefulsets/etcd-backup-volume-a";
        assert!(asked.contains(&&set.to_string()), "{asked:?}");
        // One request each to list the StorageClasses, get one and apply the StatefulSet.
        assert_eq!(asked.len(), 3, "{asked:?}");
    }
}
