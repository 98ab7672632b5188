//! Takes on-demand backups with plain Jobs, for clusters whose `EtcdBackup` CRD is incompatible.
//!
//! The Jobs run sequentially on the nodes that have a backup server, and reuse its pod template.

use crate::request_backup::BackupRequestResult;
use crate::workloads::job::on_demand_job;
use cluster_client::lenient_decode;
use cluster_client::object_names::{HOST_BACKUP_DIR, SERVER_DAEMON_SET};
use cluster_client::pods::failure_diagnosis::pod_problem;
use cluster_client::pods::server_lookup::server_selector;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams, PostParams};
use kube::{Client, ResourceExt};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs a Job on each node with a backup server, or on the node `only_node`, and waits for the results.
pub(crate) async fn run(
    client: &Client,
    namespace: &str,
    only_node: Option<&str>,
    timeout: Duration,
    report: &dyn Fn(&str),
) -> Result<BackupRequestResult, kube::Error> {
    let servers = server_selector();
    let sets: Vec<DaemonSet> = lenient_decode::list_in(client, namespace, &servers).await?;
    let pods: Vec<Pod> = lenient_decode::list_in(client, namespace, &servers).await?;
    let mut nodes: BTreeMap<String, &DaemonSet> = BTreeMap::new();
    for pod in &pods {
        let owns_pod = |set: &&DaemonSet| {
            set.name_any().starts_with(SERVER_DAEMON_SET)
                && pod.owner_references().iter().any(|owner| {
                    owner.controller == Some(true) && Some(&owner.uid) == set.uid().as_ref()
                })
        };
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.clone());
        if let (Some(node), Some(set)) = (node, sets.iter().find(owns_pod)) {
            nodes.insert(node, set);
        }
    }
    if let Some(only_node) = only_node {
        nodes.retain(|node, _| node == only_node);
    }
    if nodes.is_empty() {
        let on_node = only_node.map_or_else(String::new, |node| format!(" on node {node}"));
        let message = format!(
            "cannot create a backup Job: no backup server pod found{on_node} (namespace \
             {namespace}). Run `kubectl lifeboat status` for details"
        );
        return Ok(BackupRequestResult::NotCreated { message });
    }
    let deadline = Instant::now().checked_add(timeout);
    let jobs: Api<Job> = Api::namespaced(client.clone(), namespace);
    let mut name = String::new();
    let mut failed = Vec::new();
    for (node, set) in &nodes {
        if deadline.is_some_and(|at| Instant::now() >= at) {
            failed.push(format!(
                "node {node}: timed out before the Job could be started"
            ));
            continue;
        }
        let created = jobs
            .create(&PostParams::default(), &on_demand_job(set, node))
            .await?;
        name = created.name_any();
        report(&format!("created Job {name} on node {node}"));
        if let Some(problem) = wait_for_job(client, namespace, &name, deadline).await? {
            failed.push(format!("node {node}: {problem}"));
        }
    }
    let total = nodes.len();
    if failed.is_empty() {
        let message = format!(
            "backup completed and verified on {total}/{total} nodes (stored in {HOST_BACKUP_DIR})"
        );
        return Ok(BackupRequestResult::Completed { name, message });
    }
    let (count, problems) = (failed.len(), failed.join("; "));
    let message = format!("backup failed on {count}/{total} nodes: {problems}");
    Ok(BackupRequestResult::Failed { name, message })
}

/// Waits for a Job to finish. Returns why it took no backup, or `None` if it succeeded.
async fn wait_for_job(
    client: &Client,
    namespace: &str,
    name: &str,
    deadline: Option<Instant>,
) -> Result<Option<String>, kube::Error> {
    let jobs: Api<Job> = Api::namespaced(client.clone(), namespace);
    let of_job = ListParams::default().labels(&format!("batch.kubernetes.io/job-name={name}"));
    loop {
        let Some(job) = jobs.get_opt(name).await? else {
            return Ok(Some(format!("Job {name} was deleted before it finished")));
        };
        let status = job.status.unwrap_or_default();
        if status.succeeded.unwrap_or_default() > 0 {
            return Ok(None);
        }
        let mut conditions = status.conditions.iter().flatten();
        let condition = conditions.find(|entry| entry.type_ == "Failed" && entry.status == "True");
        let has_failed = status.failed.unwrap_or_default() > 0 || condition.is_some();
        let is_late = deadline.is_some_and(|at| Instant::now() >= at);
        if has_failed || is_late {
            let pods = lenient_decode::list_in(client, namespace, &of_job).await?;
            let reason = condition.and_then(|condition| condition.message.clone());
            let problem = pods.iter().find_map(pod_problem).or(reason);
            let summary = if has_failed {
                format!("Job {name} failed")
            } else {
                format!("Job {name} timed out")
            };
            return Ok(Some(match problem {
                Some(problem) => format!("{summary}: {problem}"),
                None => summary,
            }));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
