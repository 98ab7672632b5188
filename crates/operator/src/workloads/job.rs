//! Builds backup Jobs, either for an `EtcdBackup` or on demand where none can be created.
//!
//! Retention runs in the same container as the backup. With two containers, a failure of one would
//! make the other appear to have failed too.

use super::pod_spec::{
    BackupTarget, Labels, backup_pod, labeled, live_node_tolerations, node_affinity, pod_template,
    retention_flags, workload_metadata,
};
use crate::options::OperatorOptions;
use cluster_api::api_group::ApiGroup;
use cluster_api::resources::EtcdBackup;
use cluster_client::host_mounts::PodHostAccess;
use cluster_client::object_names::{
    HOST_BACKUP_DIR, JOB_APP, JOB_CONTAINER, MAX_LABEL_CHARS, NAME_LABEL, NODE_ANNOTATION,
    shorten_name,
};
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::PodSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::{Resource, ResourceExt};
use policy::retention::rules::RetentionLimit;
use std::collections::BTreeMap;

const JOB_TIMEOUT_S: i64 = 900;
/// The Job's deadline is slightly later than the pod's, so that the pod's message is not lost.
const JOB_MARGIN_S: i64 = 30;
/// How long to wait for another backup run on the same disk.
const LOCK_TIMEOUT_S: i64 = 600;
/// How long a finished on-demand Job is retained so that its log can be read.
const ON_DEMAND_JOB_TTL_S: i32 = 24 * 3600;

pub(crate) struct JobOptions<'j> {
    pub(crate) namespace: &'j str,
    /// The API group of the request.
    pub(crate) group: ApiGroup,
    pub(crate) access: PodHostAccess,
    /// The node to back up; `None` with a PersistentVolumeClaim.
    pub(crate) node: Option<&'j str>,
    pub(crate) origin: &'j str,
    pub(crate) policy: RetentionLimit,
}

pub(crate) fn job(
    options: &OperatorOptions,
    request: &EtcdBackup,
    settings: &JobOptions<'_>,
) -> Job {
    let request_name = request.name_any();
    let name = match settings.node {
        Some(node) => shorten_name(&format!("{request_name}-{node}"), MAX_LABEL_CHARS),
        None => shorten_name(&request_name, MAX_LABEL_CHARS),
    };
    let target = match request.spec.pvc_name.as_str() {
        "" => BackupTarget::Node,
        pvc => BackupTarget::Pvc(pvc),
    };
    let mut args = vec![
        "cluster-backup".to_string(),
        format!("--backup-dir={}", target.path()),
        format!("--origin={}", settings.origin),
        format!("--lock-timeout={LOCK_TIMEOUT_S}s"),
    ];
    args.extend(retention_flags(settings.policy));
    args.extend(options.backup_flags.iter().cloned());
    let mut pod = backup_pod(settings.access, options, JOB_CONTAINER, args, target);
    match settings.node {
        Some(node) => pod.affinity = Some(node_affinity(node)),
        None => pod.tolerations = Some(live_node_tolerations()),
    }
    let labels = BTreeMap::from([
        ("app".to_string(), JOB_APP.to_string()),
        (
            NAME_LABEL.into(),
            shorten_name(&request_name, MAX_LABEL_CHARS),
        ),
    ]);
    let annotations = settings
        .node
        .map(|node| (NODE_ANNOTATION.to_string(), node.to_string()));
    let owner = request.controller_owner_ref(&settings.group);
    let metadata = ObjectMeta {
        annotations: Some(annotations.into_iter().collect()),
        ..workload_metadata(name, settings.namespace, &labels, owner.as_ref())
    };
    job_without_retries(metadata, &labels, pod)
}

/// Builds an on-demand Job for a node from the pod template of its backup server.
pub(crate) fn on_demand_job(set: &DaemonSet, node: &str) -> Job {
    let template = set
        .spec
        .as_ref()
        .and_then(|spec| spec.template.spec.clone());
    let mut pod = template.unwrap_or_default();
    pod.automount_service_account_token = Some(false);
    pod.affinity = Some(node_affinity(node));
    for container in &mut pod.containers {
        container.name = JOB_CONTAINER.into();
        container.args = Some(vec![
            "cluster-backup".into(),
            format!("--backup-dir={HOST_BACKUP_DIR}"),
            format!("--lock-timeout={LOCK_TIMEOUT_S}s"),
            "--type=RetentionNumber".into(),
        ]);
    }
    let name = shorten_name(&format!("on-demand-{node}"), MAX_LABEL_CHARS - 6);
    let labels = BTreeMap::from([("app".to_string(), JOB_APP.to_string())]);
    let metadata = ObjectMeta {
        generate_name: Some(format!("{name}-")),
        annotations: Some(BTreeMap::from([(NODE_ANNOTATION.into(), node.into())])),
        ..labeled(&labels)
    };
    let mut job = job_without_retries(metadata, &labels, pod);
    if let Some(spec) = &mut job.spec {
        spec.ttl_seconds_after_finished = Some(ON_DEMAND_JOB_TTL_S);
    }
    job
}

/// Builds a Job without retries. The user or the CronJob's pod requests a failed backup again.
fn job_without_retries(metadata: ObjectMeta, labels: &Labels, mut pod: PodSpec) -> Job {
    pod.restart_policy = Some("Never".into());
    pod.active_deadline_seconds = Some(JOB_TIMEOUT_S);
    Job {
        metadata,
        spec: Some(JobSpec {
            backoff_limit: Some(0),
            active_deadline_seconds: Some(JOB_TIMEOUT_S + JOB_MARGIN_S),
            template: pod_template(labels, pod),
            ..JobSpec::default()
        }),
        ..Job::default()
    }
}
