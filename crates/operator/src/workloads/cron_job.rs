//! Builds the CronJob for a `Backup` other than `default`.

use super::pod_spec::{
    backup_container, control_plane_affinity, field_ref_env_var, labeled, live_node_tolerations,
    pod_template, quantities, runtime_seccomp, workload_metadata,
};
use crate::options::OperatorOptions;
use cluster_api::validation::ValidatedBackupSpec;
use cluster_client::cluster_info::ClusterInfo;
use cluster_client::object_names::{
    CRON_APP, JOB_CONTAINER, MAX_CRON_JOB_NAME_CHARS, MAX_LABEL_CHARS, NAME_LABEL, REQUEST_ACCOUNT,
    shorten_name,
};
use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec, JobSpec, JobTemplateSpec};
use k8s_openapi::api::core::v1::{Container, PodSecurityContext, PodSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use std::collections::BTreeMap;

/// Job history limits, matching upstream.
const SUCCESSFUL_JOBS_HISTORY_LIMIT: i32 = 5;
const FAILED_JOBS_HISTORY_LIMIT: i32 = 10;
/// Keeps a request that cannot start from blocking later ones.
const REQUEST_TIMEOUT_S: i64 = 3600;
const NOBODY_UID: i64 = 65534;

pub(crate) fn cron_job_name(backup: &str) -> String {
    shorten_name(backup, MAX_CRON_JOB_NAME_CHARS)
}

/// Builds the CronJob. Its pods only create `EtcdBackup`s and mount no host paths.
pub(crate) fn cron_job(
    cluster: &ClusterInfo,
    options: &OperatorOptions,
    name: &str,
    valid: &ValidatedBackupSpec,
    owner: Option<&OwnerReference>,
) -> CronJob {
    let labels = BTreeMap::from([
        ("app".to_string(), CRON_APP.to_string()),
        (NAME_LABEL.into(), shorten_name(name, MAX_LABEL_CHARS)),
    ]);
    CronJob {
        metadata: workload_metadata(cron_job_name(name), &cluster.namespace, &labels, owner),
        spec: Some(CronJobSpec {
            schedule: valid.schedule.clone(),
            time_zone: Some(valid.time_zone.clone()),
            concurrency_policy: Some("Forbid".into()),
            successful_jobs_history_limit: Some(SUCCESSFUL_JOBS_HISTORY_LIMIT),
            failed_jobs_history_limit: Some(FAILED_JOBS_HISTORY_LIMIT),
            job_template: JobTemplateSpec {
                metadata: Some(labeled(&labels)),
                spec: Some(JobSpec {
                    backoff_limit: Some(2),
                    active_deadline_seconds: Some(REQUEST_TIMEOUT_S),
                    template: pod_template(&labels, request_pod(options, name, valid)),
                    ..JobSpec::default()
                }),
            },
            ..CronJobSpec::default()
        }),
        ..CronJob::default()
    }
}

fn request_pod(options: &OperatorOptions, name: &str, valid: &ValidatedBackupSpec) -> PodSpec {
    let mut args = vec!["request-backup".to_string(), format!("--backup={name}")];
    args.extend(valid.pvc_name.iter().map(|pvc| format!("--pvc-name={pvc}")));
    let label = |label: &str| format!("metadata.labels['batch.kubernetes.io/{label}']");
    PodSpec {
        restart_policy: Some("Never".into()),
        host_network: Some(true),
        tolerations: Some(live_node_tolerations()),
        service_account_name: Some(REQUEST_ACCOUNT.into()),
        security_context: Some(PodSecurityContext {
            run_as_non_root: Some(true),
            run_as_user: Some(NOBODY_UID),
            seccomp_profile: Some(runtime_seccomp()),
            ..PodSecurityContext::default()
        }),
        affinity: Some(control_plane_affinity()),
        containers: vec![Container {
            // These variables match upstream's `request-backup`.
            env: Some(vec![
                field_ref_env_var("MY_JOB_NAME", &label("job-name")),
                field_ref_env_var("MY_JOB_UID", &label("controller-uid")),
                field_ref_env_var("MY_POD_NAME", "metadata.name"),
            ]),
            resources: Some(ResourceRequirements {
                requests: Some(quantities(&[("cpu", "5m"), ("memory", "16Mi")])),
                ..ResourceRequirements::default()
            }),
            ..backup_container(JOB_CONTAINER, &options.image, args)
        }],
        ..PodSpec::default()
    }
}
