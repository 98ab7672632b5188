//! Decides which objects to skip because controllers recreate them or restoring them is unsafe.

use super::object_id::ObjectId;
use super::options::ObjectRestoreOptions;
use serde_json::Value;

/// Kinds that describe current state or belong to a kubelet.
const TRANSIENT_KINDS: [(&str, &str); 10] = [
    ("", "Event"),
    ("events.k8s.io", "Event"),
    ("coordination.k8s.io", "Lease"),
    ("coordination.k8s.io", "LeaseCandidate"),
    ("", "Node"),
    ("storage.k8s.io", "CSINode"),
    ("storage.k8s.io", "CSIStorageCapacity"),
    ("storage.k8s.io", "VolumeAttachment"),
    ("", "RangeAllocation"),
    ("certificates.k8s.io", "CertificateSigningRequest"),
];

/// Groups whose objects represent machines, clusters or other billable resources, which a
/// controller could duplicate or delete.
const INFRASTRUCTURE_GROUPS: [&str; 10] = [
    "cluster.x-k8s.io",
    "crossplane.io",
    "upbound.io",
    "services.k8s.aws",
    "cnrm.cloud.google.com",
    "azure.com",
    "oci.oracle.com",
    "hypershift.openshift.io",
    "machine.openshift.io",
    "metal3.io",
];

#[derive(Clone, Copy)]
pub(super) struct ObjectLookups<'o> {
    /// Whether the Service with this name has a selector.
    pub(super) has_service_selector: &'o dyn Fn(&ObjectId) -> bool,
    /// Whether an object exists or is being restored.
    pub(super) will_exist: &'o dyn Fn(&ObjectId) -> bool,
    pub(super) is_live: &'o dyn Fn(&ObjectId) -> bool,
}

/// Returns why an object is not restored, or `None` if it is.
pub(super) fn reason_to_skip(
    object: &Value,
    id: &ObjectId,
    options: &ObjectRestoreOptions,
    lookups: &ObjectLookups<'_>,
) -> Option<&'static str> {
    let is_one_of = |all: &[(&str, &str)]| all.iter().any(|(group, kind)| id.is(group, kind));
    if is_one_of(&TRANSIENT_KINDS) {
        return Some("transient cluster state");
    }
    let is_in = |group: &str| id.group == *group || id.group.ends_with(&format!(".{group}"));
    if INFRASTRUCTURE_GROUPS.iter().any(|group| is_in(group)) && !options.includes(id) {
        return Some(
            "restoring could create or delete machines or cloud resources (use --include KIND to \
             restore anyway)",
        );
    }
    let annotation = |name: &str| {
        let annotations = object.pointer("/metadata/annotations");
        annotations.and_then(|all| all.get(name)).is_some()
    };
    if annotation("kubernetes.io/config.mirror") {
        return Some("managed by the kubelet");
    }
    let manager = object
        .pointer("/metadata/labels")
        .and_then(|labels| labels.get("endpointslice.kubernetes.io/managed-by"))
        .and_then(Value::as_str);
    if id.kind == "EndpointSlice" && manager.is_some_and(|by| by.ends_with("-controller.k8s.io")) {
        return Some("managed by a controller");
    }
    if id.is("", "Endpoints") && (lookups.has_service_selector)(id) {
        return Some("managed by a controller");
    }
    let is_root_certificate =
        ["kube-root-ca.crt", "openshift-service-ca.crt"].contains(&id.name.as_str());
    if id.is("", "ConfigMap") && is_root_certificate {
        return Some("managed by a controller");
    }
    if id.is("", "Secret")
        && (annotation("openshift.io/token-secret.name")
            || annotation("service.beta.openshift.io/originating-service-name")
            || annotation("service.alpha.openshift.io/originating-service-name"))
    {
        return Some("managed by a controller");
    }
    let has_controller = |predicate: &dyn Fn(&ObjectId) -> bool| {
        let mut controllers = owner_references(object)
            .filter(|reference| reference.get("controller") == Some(&Value::Bool(true)));
        controllers.any(|reference| id.owner_candidates(reference).iter().any(predicate))
    };
    // A Deployment adopts its old ReplicaSets, which are its rollout history.
    let is_history = id.is("apps", "ReplicaSet") || id.is("apps", "ControllerRevision");
    let is_recreated = is_recreated_by_controller(id) && !options.includes(id);
    if has_controller(lookups.will_exist) && !is_history && is_recreated {
        return Some("managed by a controller");
    }
    // An owner that still exists has its own history and may select other pods.
    if is_history && has_controller(lookups.is_live) && !(lookups.is_live)(id) {
        return Some("managed by a controller");
    }
    // A pod creates the claim for its ephemeral volume and accepts no other.
    let is_pod = |reference: &Value| {
        id.owner_candidates(reference)
            .iter()
            .any(|owner| owner.is("", "Pod"))
    };
    let mut references = owner_references(object);
    if id.is("", "PersistentVolumeClaim") && references.any(is_pod) {
        return Some("ephemeral storage, recreated with the pod");
    }
    None
}

fn owner_references(object: &Value) -> impl Iterator<Item = &Value> {
    let references = object.pointer("/metadata/ownerReferences");
    references.and_then(Value::as_array).into_iter().flatten()
}

/// Returns whether controllers recreate this kind on demand. Other owned objects, such as an
/// operator's Secret, can hold state.
fn is_recreated_by_controller(id: &ObjectId) -> bool {
    [
        ("", "Pod"),
        ("batch", "Job"),
        ("", "ReplicationController"),
        ("discovery.k8s.io", "EndpointSlice"),
        ("policy", "PodDisruptionBudget"),
        ("autoscaling", "HorizontalPodAutoscaler"),
        ("cert-manager.io", "CertificateRequest"),
        ("acme.cert-manager.io", "Order"),
        ("acme.cert-manager.io", "Challenge"),
        ("tekton.dev", "TaskRun"),
    ]
    .iter()
    .any(|(group, kind)| id.is(group, kind))
}
