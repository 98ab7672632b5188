//! Creates the Jobs for an `EtcdBackup` (a backup request).
//!
//! Each Job takes a backup and applies retention. A request with a PersistentVolumeClaim gets one
//! Job; any other gets one per control-plane node, run sequentially. Only one request runs at a
//! time. As upstream, the first pending request by name runs and the others are skipped.

use super::etcd_backup_plan::{JobResult, JobView, RequestAction, RequestView, plan_actions};
use super::reconcile_loop;
use crate::cache::Cache;
use crate::context::{Context, post_as};
use crate::options::ETCD_BACKUP as NAME;
use crate::workloads::job::{JobOptions, job};
use cluster_api::api_group::ApiGroup;
use cluster_api::resources::{
    BACKUP_ANNOTATION, BackupJob, DEFAULT_BACKUP, DEFAULT_RETENTION_NUMBER, EtcdBackup,
    EtcdBackupStatus, NodeMember,
};
use cluster_api::validation::validate;
use cluster_client::host_mounts::{PodHostAccess, layout_from_label};
use cluster_client::object_names::{FIELD_MANAGER, JOB_APP, NODE_ANNOTATION};
use cluster_client::pods::failure_diagnosis::pod_problem;
use cluster_client::status::etcd_backup_outcome::{
    EtcdBackupOutcome, conditions_for_outcome, current_outcome,
};
use futures::FutureExt;
use k8s_openapi::api::batch::v1::Job;
use kube::api::{Api, Patch, PatchParams};
use kube::{Resource, ResourceExt};
use policy::metadata::{ON_DEMAND, is_valid_origin};
use policy::retention::rules::RetentionLimit;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// Limit on the length of an untrusted name in a message.
const MAX_NAME_CHARS: usize = 253;

pub(crate) async fn run(context: Arc<Context>, cache: Arc<Cache>) {
    let act = || reconcile(&context, &cache).boxed();
    reconcile_loop::run(&context, &cache, NAME, act).await;
}

async fn reconcile(context: &Context, cache: &Cache) -> Result<(), kube::Error> {
    let mut requests = cache.requests.state();
    requests.retain(|request| request.metadata.deletion_timestamp.is_none());
    let mut counts: BTreeMap<_, _> = EtcdBackupOutcome::ALL
        .into_iter()
        .map(|outcome| (outcome.reason().name(), 0))
        .collect();
    for request in &requests {
        let outcome =
            current_outcome(request).map_or(EtcdBackupOutcome::Pending, |(outcome, _)| outcome);
        *counts.entry(outcome.reason().name()).or_default() += 1;
    }
    context.state.update(|state| state.requests = counts);
    let views: Vec<_> = requests
        .iter()
        .map(|request| request_view(request))
        .collect();
    let by_name: HashMap<_, _> = requests
        .iter()
        .map(|request| (request.name_any(), request))
        .collect();
    let pods = pod_problems(cache);
    let jobs: Vec<_> = cache
        .jobs
        .state()
        .iter()
        .filter(|job| job.labels().get("app").is_some_and(|app| app == JOB_APP))
        .filter_map(|job| job_view(job, context.cluster.group, &pods))
        .collect();
    let mut written = None;
    // An API error for one request must not hold up the others.
    let mut failed = None;
    for decision in plan_actions(&views, &jobs, &nodes_to_back_up(cache)) {
        let (RequestAction::CreateJob { request, .. }
        | RequestAction::WriteOutcome { request, .. }) = &decision;
        let Some(request) = by_name.get(request) else {
            continue;
        };
        let result = match decision {
            RequestAction::CreateJob { node, .. } => {
                create_job(context, cache, request, node).await
            }
            RequestAction::WriteOutcome {
                outcome, message, ..
            } => write_outcome(context, request, outcome, message, None).await,
        };
        match result {
            Ok(updated) => written = updated.or(written),
            Err(error) => failed = Some(error),
        }
    }
    // Writes reach the cache in order, so it is enough to wait for the last one.
    if let Some(written) = written {
        cache.wait_until_cached(&cache.requests, &written).await;
    }
    failed.map_or(Ok(()), Err)
}

fn request_view(request: &EtcdBackup) -> RequestView {
    let reported = current_outcome(request);
    let status = request.status.as_ref();
    RequestView {
        name: request.name_any(),
        uid: request.uid().unwrap_or_default(),
        pvc: Some(request.spec.pvc_name.clone()).filter(|name| !name.is_empty()),
        node: request
            .annotations()
            .get(NODE_ANNOTATION)
            .map(|name| name.chars().take(MAX_NAME_CHARS).collect()),
        outcome: reported.as_ref().map(|(outcome, _)| *outcome),
        last_message: reported
            .map(|(_, condition)| condition.message)
            .unwrap_or_default(),
        job: status
            .and_then(|status| status.backup_job.as_ref())
            .map(|job| job.name.clone()),
    }
}

/// Returns pod problems by Job name.
fn pod_problems(cache: &Cache) -> HashMap<String, String> {
    let mut problems: HashMap<String, String> = HashMap::new();
    for pod in cache.pods.state() {
        let job = pod.labels().get("batch.kubernetes.io/job-name");
        if let (Some(job), Some(problem)) = (job, pod_problem(&pod)) {
            let known = problems.entry(job.clone()).or_default();
            // Use `max` so that the result does not depend on pod order.
            *known = problem.max(std::mem::take(known));
        }
    }
    problems
}

fn job_view(job: &Job, group: ApiGroup, pods: &HashMap<String, String>) -> Option<JobView> {
    // During an API group migration, a Job has an owner in each group.
    let owner = job.owner_references().iter().find(|owner| {
        owner.kind == EtcdBackup::kind(&group)
            && owner.api_version == EtcdBackup::api_version(&group)
    })?;
    let conditions = job
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    let end = conditions
        .filter(|condition| condition.status == "True")
        .find_map(|condition| match condition.type_.as_str() {
            "Complete" => Some(JobResult::Complete),
            // `Failed` is only set once all pods are gone, which never happens while a pod's node
            // is down.
            "Failed" | "FailureTarget" => Some(JobResult::Failed(
                condition.message.clone().unwrap_or_else(|| "failed".into()),
            )),
            _ => None,
        });
    let name = job.name_any();
    Some(JobView {
        owner_uid: owner.uid.clone(),
        node: job.annotations().get(NODE_ANNOTATION).cloned(),
        pod_problem: pods.get(&name).cloned(),
        name,
        end,
    })
}

/// Returns the control-plane nodes, except those known to have no voting member.
fn nodes_to_back_up(cache: &Cache) -> Vec<String> {
    let non_voting: BTreeSet<_> = cache
        .node_backups
        .state()
        .iter()
        .filter(|node| {
            let member = node.status.as_ref().map(|status| status.member);
            matches!(member, Some(NodeMember::Learner | NodeMember::None))
        })
        .map(|node| node.name_any())
        .collect();
    let mut nodes: Vec<_> = cache
        .control_plane()
        .into_iter()
        .map(|node| node.name_any())
        .filter(|name| !non_voting.contains(name))
        .collect();
    nodes.sort();
    nodes
}

/// Creates a Job and records it, or the reason for failure, in the request's status.
async fn create_job(
    context: &Context,
    cache: &Cache,
    request: &EtcdBackup,
    node: Option<String>,
) -> Result<Option<EtcdBackup>, kube::Error> {
    let fail = |message| write_outcome(context, request, EtcdBackupOutcome::Failed, message, None);
    let pvc = Some(&request.spec.pvc_name).filter(|name| !name.is_empty());
    // The name is untrusted and becomes part of an API request path.
    if let Some(pvc) = pvc
        && !is_valid_origin(pvc)
    {
        let truncated: String = pvc.chars().take(MAX_NAME_CHARS).collect();
        let message = format!(
            "spec.pvcName {truncated:?} is not a valid PersistentVolumeClaim name: use only \
             lowercase letters, digits, dashes and dots"
        );
        return fail(message).await;
    }
    if let Some(pvc) = pvc
        && let Some(message) = context.missing_pvc("spec.pvcName", pvc).await?
    {
        return fail(message).await;
    }
    let (origin, policy) = match origin_and_policy(cache, request) {
        Ok(found) => found,
        Err(InvalidOrigin(message)) => return fail(message).await,
    };
    let job_options = JobOptions {
        namespace: &context.cluster.namespace,
        group: context.cluster.group,
        access: node_access(context, cache, node.as_deref()),
        node: node.as_deref(),
        origin: &origin,
        policy,
    };
    let job = job(&context.options, request, &job_options);
    let jobs: Api<Job> = context.namespaced();
    let name = job.name_any();
    let name = name.as_str();
    let params = post_as(FIELD_MANAGER);
    let created = match context.write(jobs.create(&params, &job)).await {
        Ok(created) => created,
        // Either we created the Job but have not recorded it yet, or it belongs to an earlier
        // request of the same name and is being deleted.
        Err(kube::Error::Api(status)) if status.code == 409 => {
            match existing_job(cache, &jobs, request, name).await? {
                Ok(own) => own,
                Err((outcome, message)) => {
                    return write_outcome(context, request, outcome, message, None).await;
                }
            }
        }
        Err(kube::Error::Api(status)) if matches!(status.code, 400 | 422) => {
            let message = format!("the API server rejected the backup Job: {}", status.message);
            return fail(message).await;
        }
        Err(error) => return Err(error),
    };
    tracing::info!("EtcdBackup/{}: created Job {name}", request.name_any());
    cache.wait_until_cached(&cache.jobs, &created).await;
    let message = match &node {
        Some(node) => format!("Job {name} is running on node {node}"),
        None => format!("Job {name} is running"),
    };
    let outcome = EtcdBackupOutcome::Pending;
    write_outcome(context, request, outcome, message, Some(name)).await
}

/// Returns the named Job if the request owns it, or else the outcome to report for the conflict.
async fn existing_job(
    cache: &Cache,
    jobs: &Api<Job>,
    request: &EtcdBackup,
    name: &str,
) -> Result<Result<Job, (EtcdBackupOutcome, String)>, kube::Error> {
    let found = jobs.get_opt(name).await?;
    let owners = found
        .as_ref()
        .map(|job| job.owner_references())
        .unwrap_or_default();
    let is_own = owners
        .iter()
        .any(|owner| Some(&owner.uid) == request.uid().as_ref());
    let controller = owners
        .iter()
        .find(|owner| owner.controller == Some(true))
        .map(|owner| owner.uid.clone());
    if let Some(own) = found.filter(|_| is_own) {
        return Ok(Ok(own));
    }
    let requests = cache.requests.state();
    if requests.iter().any(|other| other.uid() == controller) {
        let message = format!(
            "Job {name} already exists and belongs to another EtcdBackup; delete that \
             EtcdBackup, or recreate this one under a different name"
        );
        return Ok(Err((EtcdBackupOutcome::Failed, message)));
    }
    let message =
        format!("waiting for Job {name}, left over from an earlier EtcdBackup, to be deleted");
    Ok(Err((EtcdBackupOutcome::Pending, message)))
}

/// Returns the host access for a Job. A Job without a fixed node uses the cluster's layout.
fn node_access(context: &Context, cache: &Cache, node: Option<&str>) -> PodHostAccess {
    let labelled = node.and_then(|name| {
        let nodes = cache.nodes.state();
        let node = nodes.iter().find(|node| node.name_any() == name)?;
        layout_from_label(&**node)
    });
    context.access(cache, labelled)
}

/// Why a request cannot belong to the `Backup` that its annotation names.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct InvalidOrigin(String);

/// Returns the origin and retention policy of the `Backup` named in the request's annotation.
/// Rejects a `Backup` that creates no requests, because the annotation decides what is pruned.
fn origin_and_policy(
    cache: &Cache,
    request: &EtcdBackup,
) -> Result<(String, RetentionLimit), InvalidOrigin> {
    let on_demand = RetentionLimit::Number(DEFAULT_RETENTION_NUMBER.unsigned_abs().into());
    let Some(name) = request.annotations().get(BACKUP_ANNOTATION) else {
        return Ok((ON_DEMAND.into(), on_demand));
    };
    let invalid = |reason: &str| {
        let truncated: String = name.chars().take(MAX_NAME_CHARS).collect();
        Err(InvalidOrigin(format!(
            "invalid value {truncated:?} for annotation {BACKUP_ANNOTATION}: {reason}. This \
             annotation is reserved for scheduled backups; remove it"
        )))
    };
    if !is_valid_origin(name) {
        return invalid("not a valid Backup name");
    }
    if name == DEFAULT_BACKUP || name == ON_DEMAND {
        return invalid("the name is reserved");
    }
    let Some(backup) = cache.backup(name) else {
        return invalid("Backup not found");
    };
    // Prune nothing if the `Backup` has become invalid.
    let policy = validate(name, &backup.spec).map_or(RetentionLimit::None, |valid| valid.policy);
    Ok((name.clone(), policy))
}

/// Writes the outcome to a request's status. Returns the updated object, or `None` if unchanged.
async fn write_outcome(
    context: &Context,
    request: &EtcdBackup,
    outcome: EtcdBackupOutcome,
    message: String,
    job: Option<&str>,
) -> Result<Option<EtcdBackup>, kube::Error> {
    let old = request.status.clone().unwrap_or_default();
    let reported = current_outcome(request);
    let job = old.backup_job.clone().or(job.map(|name| BackupJob {
        namespace: context.cluster.namespace.clone(),
        name: name.into(),
    }));
    let same = reported
        .as_ref()
        .is_some_and(|(before, condition)| *before == outcome && condition.message == message);
    if same && job == old.backup_job {
        return Ok(None);
    }
    let status = EtcdBackupStatus {
        conditions: conditions_for_outcome(
            &old.conditions,
            outcome,
            &message,
            request.metadata.generation,
        ),
        backup_job: job,
    };
    let group = &context.cluster.group;
    let patch = Patch::Apply(json!({
        "apiVersion": EtcdBackup::api_version(group),
        "kind": EtcdBackup::kind(group),
        "status": status,
    }));
    let requests: Api<EtcdBackup> = Api::all_with(context.client.clone(), group);
    let params = PatchParams::apply(FIELD_MANAGER).force();
    let name = request.name_any();
    let written = match context
        .write(requests.patch_status(&name, &params, &patch))
        .await
    {
        Err(kube::Error::Api(status)) if status.code == 404 => return Ok(None),
        other => other?,
    };
    if reported.is_none_or(|(before, _)| before != outcome) {
        publish_outcome(context, request, outcome, &message).await;
    }
    Ok(Some(written))
}

async fn publish_outcome(
    context: &Context,
    request: &EtcdBackup,
    outcome: EtcdBackupOutcome,
    message: &str,
) {
    let name = request.name_any();
    let object = request.object_ref(&context.cluster.group);
    let reason = outcome.reason();
    match outcome {
        EtcdBackupOutcome::Pending => {}
        EtcdBackupOutcome::Completed => {
            tracing::info!("EtcdBackup/{name}: {message}");
            context.events.normal(&object, reason, message).await;
        }
        EtcdBackupOutcome::Failed | EtcdBackupOutcome::Skipped => {
            tracing::warn!("EtcdBackup/{name}: {message}");
            context.events.warning(&object, reason, message).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_fails_even_if_its_pod_never_terminates() {
        let job: Job = serde_json::from_value(json!({
            "metadata": {
                "name": "a-node-2",
                "ownerReferences": [{"apiVersion": "lifeboat.etcd.io/v1alpha1", "kind": "EtcdBackup", "name": "a", "uid": "1"}],
            },
            "status": {
                "terminating": 1,
                "conditions": [{"type": "FailureTarget", "status": "True", "message": "too late"}],
            },
        }))
        .unwrap();
        let view = job_view(&job, ApiGroup::Lifeboat, &HashMap::new()).unwrap();
        assert_eq!(view.end, Some(JobResult::Failed("too late".into())));
    }
}
