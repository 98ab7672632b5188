//! Diagnoses an unavailable operator from its Lease, Deployment and pods.

use crate::object_names::OPERATOR_APP;
use crate::pods::failure_diagnosis::{pod_problem, with_remedy};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use std::sync::Arc;
use text::shell::ShellCommand;

/// Allows time for a failover and for clock skew.
pub(super) const MAX_LEASE_AGE: SignedDuration = SignedDuration::from_secs(60);

pub(super) struct OperatorHealth {
    /// When the Lease was last renewed, if ever.
    pub(super) renewed_at: Option<Timestamp>,
    /// `None` if reading the Deployment is forbidden, and `Some(None)` if it does not exist.
    pub(super) deployment: Option<Option<Deployment>>,
    pub(super) namespace: String,
}

impl OperatorHealth {
    /// Returns whether the operator has never run, in which case its objects cannot exist yet.
    pub(super) fn has_never_run(&self) -> bool {
        self.renewed_at.is_none()
    }

    /// Returns the operator's problem if its Lease has not been renewed recently.
    pub(super) fn problem(&self, pods: &[Arc<Pod>], now: Timestamp) -> Option<String> {
        let is_recent = |at: Timestamp| now.duration_since(at) < MAX_LEASE_AGE;
        if self.renewed_at.is_some_and(is_recent) {
            return None;
        }
        if self.has_never_run() && matches!(self.deployment, Some(None)) {
            return Some(format!(
                "the operator is not installed: Deployment {OPERATOR_APP} not found in \
                 namespace {}. To install it, apply the output of `etcd-lifeboat manifests`",
                self.namespace
            ));
        }
        let reason = self.reason(pods);
        let effect = if self.has_never_run() {
            "Scheduled backups will not start until the operator is running"
        } else {
            "Backup servers that are already running will continue to take backups, but changes \
             to Backup resources will not be applied until the operator recovers"
        };
        Some(format!("the operator is unavailable: {reason}. {effect}"))
    }

    /// Derives the cause and a remedy from the Deployment and its pods.
    fn reason(&self, pods: &[Arc<Pod>]) -> String {
        let deployment = self.deployment.as_ref().and_then(Option::as_ref);
        let replicas = deployment.and_then(|deployment| deployment.spec.as_ref()?.replicas);
        if replicas == Some(0) {
            let scale = ShellCommand::new("kubectl")
                .option("-n", &self.namespace)
                .literal("scale deployment")
                .arg(OPERATOR_APP)
                .flag("--replicas=2");
            return format!("its Deployment is scaled to 0; run `{scale}`");
        }
        // Rejections by quotas, Pod Security or SCCs leave no pod to inspect.
        let status = deployment.and_then(|deployment| deployment.status.as_ref());
        let conditions = status.and_then(|status| status.conditions.as_ref());
        let mut conditions = conditions.into_iter().flatten();
        let rejection = conditions
            .find(|condition| condition.type_ == "ReplicaFailure" && condition.status == "True")
            .and_then(|condition| condition.message.clone());
        let is_own = |pod: &&Arc<Pod>| {
            let app = pod.labels().get("app");
            app.is_some_and(|app| app == OPERATOR_APP)
        };
        let first_pod_problem = || pods.iter().filter(is_own).find_map(|pod| pod_problem(pod));
        let reason =
            rejection
                .or_else(first_pod_problem)
                .unwrap_or_else(|| match self.renewed_at {
                    Some(at) => format!("its leader lease was last renewed at {at:.0}"),
                    None => "no replica has acquired the leader lease yet".into(),
                });
        with_remedy(&reason)
            .unwrap_or_else(|| format!("{reason}; check the {OPERATOR_APP} Deployment"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn operator(renewed_at: Option<Timestamp>, deployment: Option<Value>) -> OperatorHealth {
        OperatorHealth {
            renewed_at,
            deployment: Some(
                deployment.map(|deployment| serde_json::from_value(deployment).unwrap()),
            ),
            namespace: "etcd-lifeboat".into(),
        }
    }

    fn pod(app: &str) -> Arc<Pod> {
        let waits = json!([{"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0,
            "state": {"waiting": {"reason": "ErrImagePull"}}}]);
        let pod = json!({
            "metadata": {"name": "p", "labels": {"app": app}},
            "status": {"containerStatuses": waits},
        });
        Arc::new(serde_json::from_value::<Pod>(pod).unwrap())
    }

    #[test]
    fn unavailable_operator_is_reported_with_cause() {
        let now: Timestamp = "2026-11-22T03:00:00Z".parse().unwrap();
        let ago = |seconds: i64| Some(now - SignedDuration::from_secs(seconds));
        let installed = || Some(json!({"spec": {"replicas": 2, "selector": {}, "template": {}}}));
        let own = || vec![pod(OPERATOR_APP)];
        // One working replica is enough, even if the other is stuck.
        assert_eq!(operator(ago(20), installed()).problem(&own(), now), None);
        // The local clock may be behind.
        assert_eq!(operator(ago(-300), installed()).problem(&[], now), None);
        let rejection = json!({
            "spec": {"replicas": 2, "selector": {}, "template": {}},
            "status": {"conditions": [{"type": "ReplicaFailure", "status": "True", "message": "exceeded quota: q"}]},
        });
        for (renewed_at, deployment, pods, expected) in [
            (ago(70), installed(), own(), "pod p: ErrImagePull"),
            (
                ago(70),
                installed(),
                vec![pod("etcd-auto-backup")],
                "renewed at 2026-11-22T02:58:50Z",
            ),
            (
                None,
                installed(),
                vec![],
                "no replica has acquired the leader lease yet",
            ),
            (None, None, vec![], "the operator is not installed"),
            (
                ago(70),
                Some(rejection),
                own(),
                "exceeded quota: q; increase",
            ),
            (
                None,
                Some(json!({"spec": {"replicas": 0, "selector": {}, "template": {}}})),
                vec![],
                "scaled to 0",
            ),
        ] {
            let problem = operator(renewed_at, deployment)
                .problem(&pods, now)
                .unwrap();
            assert!(problem.contains(expected), "{problem}");
        }
    }
}
