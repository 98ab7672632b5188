//! Defines the order in which objects are created.

use super::object_id::ObjectId;

/// Returns the position of an object's kind in the creation order.
///
/// Dependencies come first. Quotas, which would be enforced too early, and webhooks, which could
/// reject other objects, come last.
pub(super) fn creation_rank(id: &ObjectId) -> usize {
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
        // All other kinds, such as custom resources and Ingresses. The pods that serve their
        // webhooks exist at this point.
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
    let rank = STEPS
        .iter()
        .position(|step| step.contains(&id.kind.as_str()));
    rank.filter(|_| !id.is_custom()).unwrap_or(11)
}
