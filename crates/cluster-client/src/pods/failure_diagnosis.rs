//! Describes why a pod is not running and suggests remedies.

use crate::object_names::SERVER_APP;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerState, Event, Pod};
use kube::ResourceExt;
use serde_json::json;
use std::sync::Arc;

/// Remedies, keyed by a phrase in the message from the scheduler, kubelet or admission.
const REMEDIES: [(&str, &str); 7] = [
    (
        "hostPath type check failed",
        "the node does not have the expected directory layout; see \"Node layouts\" in \
         docs/reference/platforms.md",
    ),
    (
        "untolerated taint",
        "remove the taint from a control-plane node or add a toleration to the Deployment \
         (run `kubectl describe nodes` to list the taints)",
    ),
    (
        "security context constraint",
        "regenerate the manifests with --openshift or --microshift and apply them",
    ),
    (
        "violates PodSecurity",
        "label the namespace with pod-security.kubernetes.io/enforce=privileged",
    ),
    (
        "exceeded quota",
        "increase or delete the namespace's ResourceQuota",
    ),
    ("ErrImage", IMAGE_PULL_REMEDY),
    ("ImagePullBackOff", IMAGE_PULL_REMEDY),
];
const IMAGE_PULL_REMEDY: &str = "push the image to a registry that the nodes can pull from, or regenerate the manifests with a \
 different --image and apply them";

/// Phrases after which admission lists every pod field and constraint, which is cut off.
const TRUNCATE_AFTER: [&str; 2] = ["security context constraint", "violates PodSecurity"];

/// Appends a remedy to a pod problem. Returns `None` if no remedy is known.
pub(crate) fn with_remedy(problem: &str) -> Option<String> {
    let mut known = REMEDIES.iter();
    let (pattern, remedy) = known.find(|(pattern, _)| problem.contains(pattern))?;
    let (before, after) = problem.split_once(pattern)?;
    let after = if TRUNCATE_AFTER.contains(pattern) {
        after.split(": ").next().unwrap_or_default()
    } else {
        after.trim_end_matches('.')
    };
    Some(format!("{before}{pattern}{after}; {remedy}"))
}

/// Returns the problem of a node's backup server, if any. `rejection` is the reason why its last pod
/// was rejected.
pub fn server_problem(node: &str, pods: &[Arc<Pod>], rejection: Option<&str>) -> Option<String> {
    let mut own = pods
        .iter()
        .filter(|pod| pod.labels().get("app").is_some_and(|app| app == SERVER_APP))
        .filter(|pod| targets_node(pod, node))
        .peekable();
    if own.peek().is_none() {
        let reason = rejection
            .map(|reason| format!(": {reason}"))
            .unwrap_or_default();
        return Some(format!(
            "there is no backup server pod on this node{reason}"
        ));
    }
    // There are two pods during a replacement, and one healthy pod is enough.
    let problems: Option<Vec<_>> = own.map(|pod| pod_problem(pod)).collect();
    problems.and_then(|mut problems| problems.pop())
}

/// Returns whether a DaemonSet pod targets this node, even if it is not scheduled yet.
fn targets_node(pod: &Pod, node: &str) -> bool {
    let Some(spec) = &pod.spec else {
        return false;
    };
    if let Some(bound) = &spec.node_name {
        return bound == node;
    }
    let affinity = json!(spec.affinity);
    let terms = "/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms/0/matchFields/0/values/0";
    affinity.pointer(terms).and_then(|value| value.as_str()) == Some(node)
}

pub fn is_unscheduled(pod: &Pod) -> bool {
    pod.spec
        .as_ref()
        .is_some_and(|spec| spec.node_name.is_none())
}

/// Returns a pod's problem, or `None` if it is running or has succeeded.
pub fn pod_problem(pod: &Pod) -> Option<String> {
    let status = pod.status.as_ref()?;
    let name = pod.name_any();
    if status.phase.as_deref() == Some("Succeeded") {
        return None;
    }
    let containers = || status.container_statuses.iter().flatten();
    let end_message = |state: &Option<ContainerState>| {
        let end = state.as_ref()?.terminated.as_ref()?;
        let code = end.exit_code;
        let log = end.message.as_deref().unwrap_or_default().trim();
        let last_line = log.lines().last().unwrap_or_default();
        Some(match end.reason.as_deref().unwrap_or("Error") {
            "Error" if !last_line.is_empty() => format!("exit code {code}: {last_line}"),
            // If the process was killed, its log does not say why.
            reason => format!("{reason}, exit code {code}"),
        })
    };
    if status.phase.as_deref() == Some("Failed") {
        let last_message = containers().find_map(|container| end_message(&container.state));
        let pod_reason = match (&status.reason, &status.message) {
            (Some(reason), Some(message)) => Some(format!("{reason}: {message}")),
            (reason, _) => reason.clone(),
        };
        let reasons: Vec<_> = pod_reason.into_iter().chain(last_message).collect();
        return Some(format!("pod {name} failed: {}", reasons.join("; ")));
    }
    let waiting = containers().find_map(|container| {
        let waiting = container.state.as_ref()?.waiting.as_ref()?;
        let reason = waiting.reason.as_deref().unwrap_or("waiting");
        let last_message = end_message(&container.last_state);
        let message =
            last_message.or_else(|| waiting.message.clone().filter(|text| !text.is_empty()));
        Some(match message {
            Some(message) => format!("pod {name}: {reason}: {message}"),
            None => format!("pod {name}: {reason}"),
        })
    });
    if waiting.is_some() {
        return waiting;
    }
    if let Some(end) = containers().find_map(|container| end_message(&container.state)) {
        return Some(format!("pod {name}: {end}"));
    }
    let unscheduled = status
        .conditions
        .iter()
        .flatten()
        .find(|condition| condition.type_ == "PodScheduled" && condition.status == "False")?;
    let message = unscheduled.message.as_deref().unwrap_or("no message");
    // The rest of the scheduler's message is about preemption.
    let message = message.split(". ").next().unwrap_or_default();
    Some(format!("pod {name} cannot be scheduled: {message}"))
}

/// Fills in the missing message of each waiting container from its pod's newest warning event.
pub(crate) fn fill_waiting_messages(pods: &mut [Pod], mut events: Vec<Event>) {
    events.sort_by_key(event_time);
    for pod in pods {
        let is_own = |event: &&Event| event.involved_object.uid == pod.metadata.uid;
        let Some(newest) = events.iter().rfind(is_own) else {
            continue;
        };
        let reason = newest.message.clone().unwrap_or_default();
        let status = pod.status.iter_mut();
        let containers = status.flat_map(|status| status.container_statuses.iter_mut().flatten());
        for container in containers {
            if let Some(ContainerState {
                waiting: Some(waiting),
                ..
            }) = &mut container.state
                && waiting.message.as_ref().is_none_or(String::is_empty)
            {
                waiting.message = Some(reason.clone());
            }
        }
    }
}

pub(crate) fn event_time(event: &Event) -> Option<Timestamp> {
    let last = event.last_timestamp.as_ref().map(|time| time.0);
    last.or(event.event_time.as_ref().map(|time| time.0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    fn problem(status: Value) -> Option<String> {
        let pod = json!({"metadata": {"name": "p"}, "status": status});
        pod_problem(&serde_json::from_value(pod).unwrap())
    }

    #[test]
    fn remedy_replaces_verbose_admission_details() {
        for (problem, expected) in [
            (
                r#"pods "a" is forbidden: unable to validate against any security context constraint: [provider "anyuid": Forbidden: not usable by user or serviceaccount, spec.volumes[0]: Invalid value: "hostPath"]"#,
                r#"pods "a" is forbidden: unable to validate against any security context constraint; regenerate the manifests with --openshift"#,
            ),
            (
                r#"pods "a" is forbidden: violates PodSecurity "restricted:latest": host namespaces (hostNetwork=true)"#,
                r#"pods "a" is forbidden: violates PodSecurity "restricted:latest"; label the namespace with"#,
            ),
            (
                r#"pods "a" is forbidden: exceeded quota: q, requested: pods=1"#,
                r#"pods "a" is forbidden: exceeded quota: q, requested: pods=1; increase or delete the namespace's ResourceQuota"#,
            ),
        ] {
            let shown = with_remedy(problem).unwrap_or_default();
            assert!(shown.starts_with(expected), "{shown}");
        }
        assert_eq!(with_remedy("exit code 1: Disk quota exceeded"), None);
    }

    #[test]
    fn pod_problem_quotes_pod_status() {
        let container = |state: Value, last: Value| json!([{"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state, "lastState": last}]);
        let died =
            json!({"terminated": {"exitCode": 2, "reason": "Error", "message": "error: no\n"}});
        for (status, expected) in [
            (json!({"phase": "Running"}), None),
            (json!({"phase": "Succeeded"}), None),
            (
                json!({"phase": "Failed", "reason": "Evicted", "message": "The node was low on resource: memory."}),
                Some("pod p failed: Evicted: The node was low on resource: memory."),
            ),
            (
                json!({"phase": "Failed", "containerStatuses": container(died.clone(), json!({}))}),
                Some("pod p failed: exit code 2: error: no"),
            ),
            (
                json!({"phase": "Running", "containerStatuses": container(
                    json!({"waiting": {"reason": "CrashLoopBackOff", "message": "back-off"}}), died)}),
                Some("pod p: CrashLoopBackOff: exit code 2: error: no"),
            ),
            (
                json!({"phase": "Running", "containerStatuses": container(
                    json!({"waiting": {"reason": "CrashLoopBackOff", "message": "back-off"}}),
                    json!({"terminated": {"exitCode": 137, "reason": "OOMKilled", "message": "info: a last line"}}))}),
                Some("pod p: CrashLoopBackOff: OOMKilled, exit code 137"),
            ),
            // The container is about to be restarted.
            (
                json!({"phase": "Running", "containerStatuses": container(
                    json!({"terminated": {"exitCode": 137, "reason": "OOMKilled", "message": "info: a last line"}}), json!({}))}),
                Some("pod p: OOMKilled, exit code 137"),
            ),
            // The message is a multi-line log.
            (
                json!({"phase": "Running", "containerStatuses": container(
                    json!({"waiting": {"reason": "CrashLoopBackOff"}}),
                    json!({"terminated": {"exitCode": 1, "reason": "Error", "message": "info: started\nerror: no\n"}}))}),
                Some("pod p: CrashLoopBackOff: exit code 1: error: no"),
            ),
            (
                json!({"phase": "Pending", "containerStatuses": container(
                    json!({"waiting": {"reason": "ErrImagePull", "message": "not found"}}), json!({}))}),
                Some("pod p: ErrImagePull: not found"),
            ),
            (
                json!({"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "False", "message": "0/3 nodes are available. preemption: 0/3"}]}),
                Some("pod p cannot be scheduled: 0/3 nodes are available"),
            ),
        ] {
            assert_eq!(problem(status).as_deref(), expected);
        }
    }
}
