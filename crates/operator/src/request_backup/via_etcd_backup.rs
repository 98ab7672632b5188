//! Creates an `EtcdBackup` and waits for its result, retrying if it is skipped.

use crate::request_backup::{BackupRequestResult, via_jobs};
use cluster_api::api_group::ApiGroup;
use cluster_api::resources::{BACKUP_ANNOTATION, EtcdBackup, EtcdBackupSpec};
use cluster_client::api_group::read_group;
use cluster_client::object_names::NODE_ANNOTATION;
use cluster_client::status::etcd_backup_outcome::{EtcdBackupOutcome, current_outcome};
use cluster_client::watch::{named, watch_error_message, watch_objects};
use cluster_client::{api_error_message, cluster_info};
use futures::StreamExt;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::{Api, DeleteParams, PostParams};
use kube::runtime::watcher;
use kube::{Client, ResourceExt};
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::{Duration, Instant};

/// Delay before the first retry of a skipped request. It doubles with each retry.
const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(5);
/// How long to wait for a status before warning that the operator has not responded.
const OPERATOR_RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

/// The Job that owns the request.
#[derive(Debug, Clone)]
pub struct EtcdBackupOwnerJob {
    /// Name of the Job, which is in the operator's namespace.
    pub name: String,
    /// UID of the Job. The operator deletes the `EtcdBackup` once this Job is gone.
    pub uid: String,
}

#[derive(Debug, Clone)]
pub struct BackupRequestOptions {
    /// Name of the `EtcdBackup`. If `None`, the API server generates one.
    pub name: Option<String>,
    /// Name of the `Backup` that the request belongs to, or `None` for an on-demand backup.
    pub backup: Option<String>,
    /// The only node to back up, or `None` for all.
    pub node: Option<String>,
    /// The PersistentVolumeClaim, or empty for the nodes' local disks.
    pub pvc_name: String,
    pub owner: Option<EtcdBackupOwnerJob>,
    /// How long to wait for the result, including retries.
    pub timeout: Duration,
}

pub async fn run(
    client: Client,
    options: &BackupRequestOptions,
    report: &dyn Fn(&str),
) -> Result<BackupRequestResult, kube::Error> {
    // A CronJob exists only if this operator owns the CRDs.
    // If the cluster's configuration cannot be read, the CRD is assumed to be compatible.
    if options.owner.is_none()
        && let Ok(cluster) = cluster_info::read_cluster_info(&client).await
        && let Some(problem) = cluster.etcd_backup_problem
    {
        if !options.pvc_name.is_empty() {
            let message = format!(
                "cannot back up to a PersistentVolumeClaim: {problem}; omit --pvc-name \
                 to back up to the nodes' local disks"
            );
            return Ok(BackupRequestResult::NotCreated { message });
        }
        report(&format!("{problem}; creating backup Jobs directly instead"));
        let node = options.node.as_deref();
        return via_jobs::run(&client, &cluster.namespace, node, options.timeout, report).await;
    }
    let mut group = read_group(&client).await?;
    // A timeout that overflows the clock means no deadline.
    let deadline = Instant::now().checked_add(options.timeout);
    let mut delay = INITIAL_RETRY_DELAY;
    let mut attempt = 0u32;
    loop {
        attempt = attempt.saturating_add(1);
        let requests: Api<EtcdBackup> = Api::all_with(client.clone(), &group);
        let request = build_request(group, options, attempt);
        let created = requests.create(&PostParams::default(), &request).await?;
        let name = created.name_any();
        report(&format!("created EtcdBackup {name}"));
        let remaining = deadline.map_or(Duration::MAX, |deadline| {
            deadline.saturating_duration_since(Instant::now())
        });
        let waiting = wait_across_migration(&client, &mut group, &name, report);
        let Ok(result) = tokio::time::timeout(remaining, waiting).await else {
            let message = format!("timed out after {}s", options.timeout.as_secs());
            return Ok(BackupRequestResult::Failed { name, message });
        };
        match result {
            Some((EtcdBackupOutcome::Completed, message)) => {
                return Ok(BackupRequestResult::Completed { name, message });
            }
            Some((EtcdBackupOutcome::Skipped, message))
                if deadline.is_none_or(|at| Instant::now() + delay < at) =>
            {
                report(&format!(
                    "EtcdBackup {name}: {message}; retrying in {}s",
                    delay.as_secs()
                ));
                let requests: Api<EtcdBackup> = Api::all_with(client.clone(), &group);
                // A skipped request is harmless, so continue if it cannot be deleted.
                if let Err(error) = requests.delete(&name, &DeleteParams::default()).await {
                    report(&format!(
                        "cannot delete EtcdBackup {name}: {}",
                        api_error_message(&error)
                    ));
                }
                tokio::time::sleep(delay).await;
                delay = (delay * 2).min(MAX_RETRY_DELAY);
            }
            Some((_, message)) => return Ok(BackupRequestResult::Failed { name, message }),
            None => {
                let message = "the EtcdBackup was deleted before it finished".into();
                return Ok(BackupRequestResult::Failed { name, message });
            }
        }
    }
}

fn build_request(group: ApiGroup, options: &BackupRequestOptions, attempt: u32) -> EtcdBackup {
    let spec = EtcdBackupSpec {
        pvc_name: options.pvc_name.clone(),
    };
    let mut request = EtcdBackup::new(group, "", spec);
    let metadata = &mut request.metadata;
    metadata.name = options.name.as_ref().map(|name| match attempt {
        1 => name.clone(),
        attempt => format!("{name}-{attempt}"),
    });
    if metadata.name.is_none() {
        metadata.generate_name = Some("on-demand-".into());
    }
    let backup = options.backup.iter().map(|name| (BACKUP_ANNOTATION, name));
    let node = options.node.iter().map(|name| (NODE_ANNOTATION, name));
    let annotations: BTreeMap<_, _> = backup
        .chain(node)
        .map(|(key, name)| (key.to_string(), name.clone()))
        .collect();
    metadata.annotations = Some(annotations).filter(|all| !all.is_empty());
    metadata.owner_references = options.owner.as_ref().map(|owner| {
        vec![OwnerReference {
            api_version: "batch/v1".into(),
            kind: "Job".into(),
            name: owner.name.clone(),
            uid: owner.uid.clone(),
            ..OwnerReference::default()
        }]
    });
    request
}

/// Waits for a request's outcome, even across an API group migration. Returns `None` if the request
/// was deleted.
async fn wait_across_migration(
    client: &Client,
    group: &mut ApiGroup,
    name: &str,
    report: &dyn Fn(&str),
) -> Option<(EtcdBackupOutcome, String)> {
    loop {
        let requests = Api::all_with(client.clone(), &*group);
        let result = wait_for_outcome(&requests, name, report).await;
        let current = read_group(client).await.unwrap_or(*group);
        if result.is_some() || current == *group {
            return result;
        }
        *group = current;
    }
}

async fn wait_for_outcome(
    requests: &Api<EtcdBackup>,
    name: &str,
    report: &dyn Fn(&str),
) -> Option<(EtcdBackupOutcome, String)> {
    let mut events = watch_objects(requests.clone(), named(name)).boxed();
    let mut listed = false;
    let mut reported = String::new();
    let mut reaction_timeout = pin!(tokio::time::sleep(OPERATOR_RESPONSE_TIMEOUT));
    loop {
        let event = tokio::select! {
            event = events.next() => event?,
            () = &mut reaction_timeout, if !reaction_timeout.is_elapsed() => {
                if reported.is_empty() {
                    report("the operator has not picked up the EtcdBackup yet; run `kubectl \
                     lifeboat status` to check that the operator is running");
                }
                continue;
            }
        };
        let request = match event {
            Ok(watcher::Event::Init) => {
                listed = false;
                continue;
            }
            Ok(watcher::Event::InitApply(request)) => {
                listed = true;
                request
            }
            Ok(watcher::Event::Apply(request)) => request,
            Ok(watcher::Event::Delete(_)) => return None,
            Ok(watcher::Event::InitDone) if !listed => return None,
            Ok(watcher::Event::InitDone) => continue,
            // The API server has stopped serving the resource.
            Err(
                watcher::Error::InitialListFailed(kube::Error::Api(status))
                | watcher::Error::WatchStartFailed(kube::Error::Api(status)),
            ) if status.code == 404 => return None,
            Err(error) => {
                if let Some(problem) =
                    watch_error_message(&error).filter(|problem| *problem != reported)
                {
                    report(&format!("cannot watch EtcdBackup {name}: {problem}"));
                    reported = problem;
                }
                continue;
            }
        };
        match current_outcome(&request) {
            Some((EtcdBackupOutcome::Pending, condition)) if condition.message != reported => {
                report(&condition.message);
                reported = condition.message;
            }
            Some((EtcdBackupOutcome::Pending, _)) | None => {}
            Some((outcome, condition)) => return Some((outcome, condition.message)),
        }
    }
}
