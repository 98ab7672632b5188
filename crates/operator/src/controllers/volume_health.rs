//! Evaluates the health of each node's backup volume from its pod and the status that it reports.

use crate::workloads::volume_stateful_set::volume_claim_name;
use cluster_api::conditions::StatusReason;
use cluster_api::resources::VolumeStatus;
use cluster_client::node_backup_times::creation_time;
use cluster_client::object_names::{VOLUME_APP, volume_set_name};
use cluster_client::pods::failure_diagnosis::{is_unscheduled, pod_problem};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A pod that has not reported for this long is considered failed.
const REPORT_TIMEOUT: SignedDuration = SignedDuration::from_mins(5);
const MAX_NODES_IN_MESSAGE: usize = 5;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum VolumeHealth {
    Healthy,
    /// The pod has not reported yet, but is still within the timeout.
    Pending,
    Failed(String),
}

/// Evaluates a node's volume. `reported` is its status and when that was written, by the API
/// server's clock. `since` is the creation time of its StatefulSet.
pub(crate) fn volume_health(
    node: &str,
    reported: Option<(&VolumeStatus, Timestamp)>,
    pods: &[Arc<Pod>],
    since: Option<Timestamp>,
    now: Timestamp,
) -> VolumeHealth {
    let pod_name = format!("{}-0", volume_set_name(node));
    let is_node_pod = |pod: &&Arc<Pod>| {
        pod.labels().get("app").is_some_and(|app| app == VOLUME_APP) && pod.name_any() == pod_name
    };
    if let Some(pod) = pods.iter().find(is_node_pod)
        && let Some(problem) = pod_problem(pod)
    {
        // The pod cannot be scheduled until its new volume has been provisioned.
        let is_new = now.duration_since(creation_time(&pod.metadata)) <= REPORT_TIMEOUT;
        if is_unscheduled(pod) && is_new {
            return VolumeHealth::Pending;
        }
        return VolumeHealth::Failed(problem);
    }
    // Ignore reports from a previous StatefulSet's pod.
    let reported = reported.filter(|(_, at)| since.is_none_or(|since| *at >= since));
    if let Some(problem) = reported.and_then(|(status, _)| status.problem.clone()) {
        return VolumeHealth::Failed(problem);
    }
    let is_late = |at: Timestamp| now.duration_since(at) > REPORT_TIMEOUT;
    match (reported, since) {
        (Some((_, at)), _) if is_late(at) => VolumeHealth::Failed(format!(
            "pod {pod_name} has not reported its status since {at:.0}"
        )),
        (Some(_), _) => VolumeHealth::Healthy,
        (None, Some(since)) if is_late(since) => VolumeHealth::Failed(format!(
            "pod {pod_name} has never reported its status; check the pod and \
             PersistentVolumeClaim {}",
            volume_claim_name(node)
        )),
        (None, _) => VolumeHealth::Pending,
    }
}

pub(crate) fn summarize_volumes(
    nodes: usize,
    waiting: &[String],
    problems: &BTreeMap<String, String>,
) -> (bool, StatusReason, String) {
    if problems.is_empty() && !waiting.is_empty() {
        let message = format!("waiting for backup volumes on {}", waiting.join(", "));
        return (false, StatusReason::BackupPending, message);
    }
    if problems.is_empty() {
        let message = match nodes {
            1 => "1 node has a backup volume".to_string(),
            nodes => format!("{nodes} nodes have a backup volume"),
        };
        return (false, StatusReason::AsExpected, message);
    }
    let mut lines: Vec<_> = problems
        .iter()
        .take(MAX_NODES_IN_MESSAGE)
        .map(|(node, problem)| format!("{node}: {problem}"))
        .collect();
    if problems.len() > MAX_NODES_IN_MESSAGE {
        lines.push(format!(
            "and {} more",
            problems.len() - MAX_NODES_IN_MESSAGE
        ));
    }
    let message = format!(
        "some backup volumes are unhealthy, so recent backups may exist only on local disk. {}",
        lines.join("; ")
    );
    (true, StatusReason::VolumeProblem, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn unscheduled_pod_fails_after_timeout() {
        let now: Timestamp = "2026-11-27T12:00:00Z".parse().unwrap();
        let state = |minutes: i64, bound_to: Option<&str>| {
            let since = now - SignedDuration::from_mins(minutes);
            let pod: Pod = serde_json::from_value(json!({
                "metadata": {
                    "name": "etcd-backup-volume-a-0",
                    "labels": {"app": VOLUME_APP},
                    "creationTimestamp": since.to_string(),
                },
                "spec": {"nodeName": bound_to, "containers": []},
                "status": match bound_to {
                    None => json!({"conditions": [{"type": "PodScheduled", "status": "False", "message": "unbound"}]}),
                    Some(_) => json!({"phase": "Failed", "reason": "Evicted", "message": "full"}),
                },
            }))
            .unwrap();
            volume_health("a", None, &[Arc::new(pod)], Some(since), now)
        };
        assert_eq!(state(1, None), VolumeHealth::Pending);
        let late =
            VolumeHealth::Failed("pod etcd-backup-volume-a-0 cannot be scheduled: unbound".into());
        assert_eq!(state(6, None), late);
        let evicted =
            VolumeHealth::Failed("pod etcd-backup-volume-a-0 failed: Evicted: full".into());
        assert_eq!(state(1, Some("a")), evicted);
    }

    #[test]
    fn volume_without_recent_report_fails_after_timeout() {
        let now: Timestamp = "2026-11-27T12:00:00Z".parse().unwrap();
        let ago = |minutes: i64| Some(now - SignedDuration::from_mins(minutes));
        let well = VolumeStatus::default();
        let state = |reported: Option<Timestamp>, since| {
            volume_health("a", reported.map(|at| (&well, at)), &[], since, now)
        };
        assert_eq!(state(None, ago(1)), VolumeHealth::Pending);
        assert_eq!(state(ago(1), ago(60)), VolumeHealth::Healthy);
        // The report predates the StatefulSet.
        assert_eq!(state(ago(3), ago(2)), VolumeHealth::Pending);
        for (reported, since) in [(None, ago(6)), (ago(6), ago(60))] {
            let found = state(reported, since);
            assert!(matches!(found, VolumeHealth::Failed(_)), "{found:?}");
        }
        let failed = VolumeStatus {
            problem: Some("full".into()),
            ..VolumeStatus::default()
        };
        let found = volume_health("a", ago(1).map(|at| (&failed, at)), &[], ago(60), now);
        assert_eq!(found, VolumeHealth::Failed("full".into()));
        let (is_bad, _, message) = summarize_volumes(2, &["a".into()], &BTreeMap::new());
        assert!(
            !is_bad && message == "waiting for backup volumes on a",
            "{message}"
        );
    }
}
