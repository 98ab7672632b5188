//! Decides which objects to skip because controllers recreate them or restoring them is unsafe.

use super::json_fields::{annotation, array_items};
use super::object_id::{ObjectId, of_core_kind};
use super::options::ObjectRestoreOptions;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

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

/// Kinds that controllers recreate on demand. Other owned objects, such as an operator's Secret,
/// can hold state.
const RECREATED_KINDS: [(&str, &str); 10] = [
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

/// The objects that exist or are being restored.
pub(super) struct KnownObjects<'o> {
    pub(super) past: BTreeSet<ObjectId>,
    live: &'o BTreeMap<ObjectId, Value>,
    /// The Endpoints of Services that have a selector.
    managed_endpoints: BTreeSet<ObjectId>,
}

impl<'o> KnownObjects<'o> {
    pub(super) fn new(past: &[Value], live: &'o BTreeMap<ObjectId, Value>) -> Self {
        let managed_endpoints = of_core_kind(past.iter().chain(live.values()), "Service")
            .filter(|(_, service)| service.pointer("/spec/selector").is_some())
            .map(|(id, _)| ObjectId::core("Endpoints", &id.namespace, &id.name));
        KnownObjects {
            past: past.iter().map(ObjectId::from_object).collect(),
            live,
            managed_endpoints: managed_endpoints.collect(),
        }
    }
}

/// Returns why an object is not restored, or `None` if it is.
pub(super) fn reason_to_skip(
    object: &Value,
    id: &ObjectId,
    options: &ObjectRestoreOptions,
    known: &KnownObjects<'_>,
) -> Option<&'static str> {
    if id.is_one_of(&TRANSIENT_KINDS) {
        return Some("transient cluster state");
    }
    let is_in = |group: &str| id.group == *group || id.group.ends_with(&format!(".{group}"));
    if INFRASTRUCTURE_GROUPS.iter().any(|group| is_in(group)) && !options.includes(id) {
        return Some(
            "restoring could create or delete machines or cloud resources (use --include KIND to \
             restore anyway)",
        );
    }
    let has_annotation = |name: &str| annotation(object, name).is_some();
    if has_annotation("kubernetes.io/config.mirror") {
        return Some("managed by the kubelet");
    }
    let manager = object
        .pointer("/metadata/labels")
        .and_then(|labels| labels.get("endpointslice.kubernetes.io/managed-by"))
        .and_then(Value::as_str);
    if id.kind == "EndpointSlice" && manager.is_some_and(|by| by.ends_with("-controller.k8s.io")) {
        return Some("managed by a controller");
    }
    if known.managed_endpoints.contains(id) {
        return Some("managed by a controller");
    }
    let is_root_certificate =
        ["kube-root-ca.crt", "openshift-service-ca.crt"].contains(&id.name.as_str());
    if id.is("", "ConfigMap") && is_root_certificate {
        return Some("managed by a controller");
    }
    if id.is("", "Secret")
        && (has_annotation("openshift.io/token-secret.name")
            || has_annotation("service.beta.openshift.io/originating-service-name")
            || has_annotation("service.alpha.openshift.io/originating-service-name"))
    {
        return Some("managed by a controller");
    }
    let references = || array_items(object, "/metadata/ownerReferences");
    let has_controller = |predicate: &dyn Fn(&ObjectId) -> bool| {
        let mut controllers = references().filter(|reference| reference["controller"] == true);
        controllers.any(|reference| id.owner_candidates(reference).iter().any(predicate))
    };
    // A Deployment adopts its old ReplicaSets, which are its rollout history.
    let is_history = id.is("apps", "ReplicaSet") || id.is("apps", "ControllerRevision");
    let is_recreated = id.is_one_of(&RECREATED_KINDS) && !options.includes(id);
    let is_live = |id: &ObjectId| known.live.contains_key(id);
    let will_exist = |id: &ObjectId| known.past.contains(id) || is_live(id);
    if has_controller(&will_exist) && !is_history && is_recreated {
        return Some("managed by a controller");
    }
    // An owner that still exists has its own history and may select other pods.
    if is_history && has_controller(&is_live) && !is_live(id) {
        return Some("managed by a controller");
    }
    // A pod creates the claim for its ephemeral volume and accepts no other.
    let mut owners = references().flat_map(|reference| id.owner_candidates(reference));
    if id.is("", "PersistentVolumeClaim") && owners.any(|owner| owner.is("", "Pod")) {
        return Some("ephemeral storage, recreated with the pod");
    }
    None
}
