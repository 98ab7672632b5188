//! Plans the handling of `EtcdBackup`s: one at a time, in name order, and node by node.
//!
//! Job names are derived from request names, so repeating a step after a crash is harmless.

use cluster_client::status::etcd_backup_outcome::EtcdBackupOutcome;

/// Marks the status message of a running Job, which preserves a pod's problem after its deletion.
const RUNNING_MARKER: &str = " is running";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RequestView {
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) pvc: Option<String>,
    /// Restricts the backup to this node.
    pub(crate) node: Option<String>,
    /// `None` if the request has no status yet.
    pub(crate) outcome: Option<EtcdBackupOutcome>,
    /// The message of the latest condition.
    pub(crate) last_message: String,
    /// The Job recorded in the request's status.
    pub(crate) job: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct JobView {
    pub(crate) name: String,
    /// UID of the owning request.
    pub(crate) owner_uid: String,
    pub(crate) node: Option<String>,
    pub(crate) end: Option<JobResult>,
    pub(crate) pod_problem: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum JobResult {
    Complete,
    Failed(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RequestAction {
    /// Create a Job on `node`, or for the request's PersistentVolumeClaim if `node` is `None`.
    CreateJob {
        request: String,
        node: Option<String>,
    },
    WriteOutcome {
        request: String,
        outcome: EtcdBackupOutcome,
        message: String,
    },
}

/// Plans the next actions for all requests. `nodes` lists the nodes to back up, in order.
pub(crate) fn plan_actions(
    requests: &[RequestView],
    jobs: &[JobView],
    nodes: &[String],
) -> Vec<RequestAction> {
    let mut actions = Vec::new();
    let mut current = None;
    let mut waiting = Vec::new();
    for request in requests {
        if matches!(request.outcome, Some(outcome) if outcome != EtcdBackupOutcome::Pending) {
            continue;
        }
        let mut own: Vec<_> = jobs
            .iter()
            .filter(|job| job.owner_uid == request.uid)
            .collect();
        // Sort so that the message is deterministic.
        own.sort_by(|a, b| a.name.cmp(&b.name));
        if own.is_empty() && request.job.is_none() {
            waiting.push(request);
            continue;
        }
        current.get_or_insert(&request.name);
        actions.push(if own.is_empty() {
            let job = request.job.as_deref().unwrap_or_default();
            let message = format!("Job {job} was deleted");
            write_outcome(request, EtcdBackupOutcome::Failed, message)
        } else {
            next_action(request, &own, &target_nodes(request, nodes))
        });
    }
    waiting.sort_by(|a, b| a.name.cmp(&b.name));
    if let Some(running) = current {
        let message = format!(
            "waiting for EtcdBackup {running} to finish: only one EtcdBackup can run at a time"
        );
        let pending = waiting
            .into_iter()
            .map(|request| write_outcome(request, EtcdBackupOutcome::Pending, message.clone()));
        actions.extend(pending);
        return actions;
    }
    let Some((first, others)) = waiting.split_first() else {
        return actions;
    };
    actions.push(match (&first.pvc, target_nodes(first, nodes).first()) {
        (None, None) => write_outcome(first, EtcdBackupOutcome::Failed, no_node_message(first)),
        (pvc, node) => RequestAction::CreateJob {
            request: first.name.clone(),
            node: node.filter(|_| pvc.is_none()).cloned(),
        },
    });
    let message = format!(
        "skipped because EtcdBackup {} is already running. Only one EtcdBackup can run at a \
         time; try again when it has finished",
        first.name
    );
    actions.extend(
        others
            .iter()
            .map(|request| write_outcome(request, EtcdBackupOutcome::Skipped, message.clone())),
    );
    actions
}

fn write_outcome(
    request: &RequestView,
    outcome: EtcdBackupOutcome,
    message: String,
) -> RequestAction {
    RequestAction::WriteOutcome {
        request: request.name.clone(),
        outcome,
        message,
    }
}

fn target_nodes(request: &RequestView, nodes: &[String]) -> Vec<String> {
    let is_target = |node: &&String| request.node.as_ref().is_none_or(|only| only == *node);
    nodes.iter().filter(is_target).cloned().collect()
}

fn no_node_message(request: &RequestView) -> String {
    match &request.node {
        Some(node) => format!(
            "cannot back up node {node}: it is not a control-plane node or does not run a \
             voting etcd member"
        ),
        None => {
            "nothing to back up: no node with a control-plane, master or etcd role label runs a \
             voting etcd member"
                .into()
        }
    }
}

/// Plans the next action for a request that already has a Job.
fn next_action(request: &RequestView, jobs: &[&JobView], nodes: &[String]) -> RequestAction {
    let on_node = |job: &JobView| match &job.node {
        Some(node) => format!(" on node {node}"),
        None => String::new(),
    };
    let describe = |job: &JobView| format!("Job {}{}", job.name, on_node(job));
    let done = jobs
        .iter()
        .filter(|job| job.end == Some(JobResult::Complete))
        .count();
    let running = jobs.iter().find(|job| job.end.is_none());
    if let Some(job) = running {
        let pod = job.pod_problem.iter().map(|pod| format!(": {pod}"));
        let progress = if request.pvc.is_none() {
            format!("{done}/{} nodes completed; ", nodes.len().max(jobs.len()))
        } else {
            String::new()
        };
        let message = format!(
            "{progress}Job {}{RUNNING_MARKER}{}{}",
            job.name,
            on_node(job),
            pod.collect::<String>()
        );
        return write_outcome(request, EtcdBackupOutcome::Pending, message);
    }
    if request.pvc.is_none()
        && let Some(node) = nodes
            .iter()
            .find(|node| jobs.iter().all(|job| job.node.as_ref() != Some(node)))
    {
        return RequestAction::CreateJob {
            request: request.name.clone(),
            node: Some(node.clone()),
        };
    }
    let failed: Vec<_> = jobs
        .iter()
        .filter_map(|job| match &job.end {
            Some(JobResult::Failed(reason)) => Some(format!(
                "{}: {}",
                describe(job),
                // The pod's problem is more specific, but a Job past its deadline has no pod left.
                job.pod_problem.as_ref().unwrap_or(reason)
            )),
            _ => None,
        })
        .collect();
    if failed.is_empty() {
        let descriptions: Vec<_> = jobs.iter().map(|job| describe(job)).collect();
        let message = format!(
            "backup completed and verified ({})",
            descriptions.join(", ")
        );
        return write_outcome(request, EtcdBackupOutcome::Completed, message);
    }
    let mut message = if request.pvc.is_none() {
        format!("backup failed on {}/{} nodes. ", failed.len(), jobs.len())
    } else {
        String::new()
    };
    message += &failed.join(". ");
    // The pods are gone, but the previous message may still describe their problem.
    let had_problem = request
        .last_message
        .split_once(RUNNING_MARKER)
        .is_some_and(|(_, rest)| rest.contains(": "));
    if had_problem && jobs.iter().all(|job| job.pod_problem.is_none()) {
        message += &format!(" (previous status: {})", request.last_message);
    }
    write_outcome(request, EtcdBackupOutcome::Failed, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(name: &str) -> RequestView {
        RequestView {
            name: name.into(),
            uid: format!("uid-{name}"),
            pvc: None,
            node: None,
            outcome: None,
            last_message: String::new(),
            job: None,
        }
    }

    fn with_pvc(name: &str) -> RequestView {
        RequestView {
            pvc: Some("pvc".into()),
            ..request(name)
        }
    }

    fn job(of: &str, node: Option<&str>, end: Option<JobResult>) -> JobView {
        JobView {
            name: format!("{of}-{}", node.unwrap_or("pvc")),
            owner_uid: format!("uid-{of}"),
            node: node.map(String::from),
            end,
            pod_problem: None,
        }
    }

    fn nodes(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_string()).collect()
    }

    /// Returns a short description of each planned action.
    fn planned_actions(requests: &[RequestView], jobs: &[JobView], on: &[&str]) -> Vec<String> {
        plan_actions(requests, jobs, &nodes(on))
            .into_iter()
            .map(|decision| match decision {
                RequestAction::CreateJob { request, node } => {
                    format!("{request} make {}", node.unwrap_or_default())
                }
                RequestAction::WriteOutcome {
                    request, outcome, ..
                } => format!("{request} {outcome:?}"),
            })
            .collect()
    }

    #[test]
    fn first_request_by_name_runs_and_others_are_skipped() {
        let requests = [with_pvc("c"), with_pvc("a"), with_pvc("b")];
        assert_eq!(
            planned_actions(&requests, &[], &["n1"]),
            ["a make ", "b Skipped", "c Skipped"]
        );
    }

    #[test]
    fn requests_wait_while_another_runs() {
        let running = job("b", Some("n1"), None);
        assert_eq!(
            planned_actions(&[request("a"), request("b")], &[running], &["n1"]),
            ["b Pending", "a Pending"]
        );
    }

    #[test]
    fn nodes_run_in_sequence_and_failures_are_reported() {
        let on = ["n1", "n2", "n3"];
        let end = |node, end| job("a", Some(node), Some(end));
        let mut jobs = Vec::new();
        for node in on {
            assert_eq!(
                planned_actions(&[request("a")], &jobs, &on),
                [format!("a make {node}")]
            );
            jobs.push(end(node, JobResult::Complete));
        }
        assert_eq!(
            planned_actions(&[request("a")], &jobs, &on),
            ["a Completed"]
        );
        jobs.pop();
        jobs.push(end("n3", JobResult::Failed("the disk is full".into())));
        let actions = plan_actions(&[request("a")], &jobs, &nodes(&on));
        let Some(RequestAction::WriteOutcome {
            outcome, message, ..
        }) = actions.first()
        else {
            panic!("the outcome is written");
        };
        assert_eq!(*outcome, EtcdBackupOutcome::Failed);
        assert!(
            message.starts_with("backup failed on 1/3 nodes"),
            "{message}"
        );
        assert!(
            message.contains("on node n3: the disk is full"),
            "{message}"
        );
    }

    #[test]
    fn problem_of_deleted_pod_is_still_reported() {
        let waits = JobView {
            pod_problem: Some("pod a-n1-x: ErrImagePull".into()),
            ..job("a", Some("n1"), None)
        };
        let message = |request: &RequestView, job: JobView| match plan_actions(
            std::slice::from_ref(request),
            &[job],
            &nodes(&["n1"]),
        )
        .pop()
        {
            Some(RequestAction::WriteOutcome { message, .. }) => message,
            other => panic!("{other:?} tells nothing"),
        };
        let first = message(&request("a"), waits);
        let pending = RequestView {
            outcome: Some(EtcdBackupOutcome::Pending),
            last_message: first,
            ..request("a")
        };
        let overdue = JobResult::Failed("Job was active longer than specified deadline".into());
        let last = message(&pending, job("a", Some("n1"), Some(overdue)));
        assert!(last.contains("longer than specified"), "{last}");
        assert!(last.contains("ErrImagePull"), "{last}");
    }

    #[test]
    fn single_node_request_runs_there_or_fails() {
        let only = |node: &str| RequestView {
            node: Some(node.into()),
            ..request("a")
        };
        assert_eq!(
            planned_actions(&[only("n2")], &[], &["n1", "n2"]),
            ["a make n2"]
        );
        assert_eq!(
            planned_actions(&[only("n7")], &[], &["n1", "n2"]),
            ["a Failed"]
        );
        let done = job("a", Some("n2"), Some(JobResult::Complete));
        assert_eq!(
            planned_actions(&[only("n2")], &[done], &["n1", "n2"]),
            ["a Completed"]
        );
    }

    #[test]
    fn outcome_is_final_and_deleted_job_fails_request() {
        let over = RequestView {
            outcome: Some(EtcdBackupOutcome::Completed),
            ..request("a")
        };
        assert_eq!(planned_actions(&[over], &[], &["n1"]), Vec::<String>::new());
        let lost = RequestView {
            outcome: Some(EtcdBackupOutcome::Pending),
            job: Some("a-n1".into()),
            ..request("a")
        };
        assert_eq!(planned_actions(&[lost], &[], &["n1"]), ["a Failed"]);
        assert_eq!(planned_actions(&[request("a")], &[], &[]), ["a Failed"]);
    }
}
