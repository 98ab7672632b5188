//! The order in which objects are made.

use crate::plan::object_id::Id;

/// The order of the kinds: what others need comes first. Quotas, which would count too early, and webhooks, which could refuse the rest, come last.
pub(super) fn step(id: &Id) -> usize {
    const STEPS: [&[&str]; 13] = [
        &["CustomResourceDefinition"],
        &["Namespace"],
        &[
            "StorageClass",
            "PriorityClass",
            "RuntimeClass",
            "IngressClass",
        ],
        &["PersistentVolume"],
        &["PersistentVolumeClaim"],
        &["ServiceAccount", "Role", "ClusterRole"],
        &[
            "RoleBinding",
            "ClusterRoleBinding",
            "Secret",
            "ConfigMap",
            "LimitRange",
        ],
        &["NetworkPolicy"],
        &["Service", "Endpoints", "EndpointSlice"],
        &["ReplicaSet", "ControllerRevision"],
        &[
            "Deployment",
            "StatefulSet",
            "DaemonSet",
            "ReplicationController",
            "CronJob",
            "Job",
            "Pod",
        ],
        // All others, such as custom resources and Ingresses: the pods behind their webhooks run by now.
        &[],
        &[
            "HorizontalPodAutoscaler",
            "PodDisruptionBudget",
            "ResourceQuota",
        ],
    ];
    const LAST: [&str; 3] = [
        "ValidatingWebhookConfiguration",
        "MutatingWebhookConfiguration",
        "APIService",
    ];
    if LAST.contains(&id.kind.as_str()) {
        return STEPS.len();
    }
    let of_kind = STEPS
        .iter()
        .position(|step| step.contains(&id.kind.as_str()));
    of_kind.filter(|_| !id.is_custom()).unwrap_or(11)
}
