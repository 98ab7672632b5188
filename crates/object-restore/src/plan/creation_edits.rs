//! Edits an object so that it can be recreated: strips the metadata that must not carry over, and
//! adjusts specific kinds.

use super::json_fields::{remove_annotations, remove_field, set_field, str_at};
use super::object_id::ObjectId;
use serde_json::{Map, Value, json};

/// The API server reassigns or rejects these fields.
const SERVER_ASSIGNED_FIELDS: [&str; 9] = [
    "uid",
    "resourceVersion",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "generation",
    "generateName",
    "selfLink",
    "managedFields",
];
/// These finalizers would set the propagation policy of the next deletion.
const DELETION_FINALIZERS: [&str; 2] = ["foregroundDeletion", "orphan"];

/// Fields that are removed before an object is created, and restored afterward.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct DeferredFields {
    /// Without these, the restore would own every field, and Argo CD or Flux could not remove any.
    pub(super) managed_fields: Vec<Value>,
    pub(super) owners: Vec<Value>,
    /// Some third-party controllers keep their state here.
    pub(super) status: Option<Value>,
}

/// Removes the status and the metadata that a new object cannot have.
pub(super) fn strip_metadata(object: &mut Value) -> DeferredFields {
    let list = |value: Option<Value>| match value {
        Some(Value::Array(items)) => items,
        _ => Vec::new(),
    };
    let mut deferred = DeferredFields::default();
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        deferred.managed_fields = list(metadata.remove("managedFields"));
        deferred.owners = list(metadata.remove("ownerReferences"));
        for field in SERVER_ASSIGNED_FIELDS {
            metadata.remove(field);
        }
        if let Some(Value::Array(finalizers)) = metadata.get_mut("finalizers") {
            finalizers
                .retain(|finalizer| !DELETION_FINALIZERS.iter().any(|name| finalizer == name));
        }
    }
    deferred.status = remove_field(object, "", "status");
    deferred
}

/// Adjusts an object of a built-in kind so that the API server accepts it as new.
pub(super) fn prepare_for_create(object: &mut Value, id: &ObjectId, has_owner: bool) {
    match (id.group.as_str(), id.kind.as_str()) {
        ("", "Pod") => prepare_pod(object),
        ("batch", "Job") => prepare_job(object),
        ("apps", "ReplicaSet") if has_owner => {
            // The Deployment adopts it and sets the replica count.
            set_field(object, "/spec", "replicas", 0.into());
        }
        ("", "Secret") if str_at(object, "/type") == "kubernetes.io/service-account-token" => {
            // The old token is invalid. If it is absent, the token controller issues a new one.
            remove_annotations(object, &["kubernetes.io/service-account.uid"]);
            for field in ["token", "ca.crt", "namespace"] {
                remove_field(object, "/data", field);
            }
        }
        ("", "Namespace") => drop(remove_field(object, "/spec", "finalizers")),
        _ => {}
    }
}

fn prepare_pod(object: &mut Value) {
    for field in [
        "nodeName",
        "priority",
        "preemptionPolicy",
        "ephemeralContainers",
    ] {
        remove_field(object, "/spec", field);
    }
    // Admission injects the token volume and its mounts.
    let remove_token = |list: Option<&mut Value>| {
        if let Some(Value::Array(entries)) = list {
            entries.retain(|entry| !str_at(entry, "/name").starts_with("kube-api-access-"));
        }
    };
    remove_token(object.pointer_mut("/spec/volumes"));
    for containers in ["/spec/containers", "/spec/initContainers"] {
        let containers = object.pointer_mut(containers).and_then(Value::as_array_mut);
        for container in containers.into_iter().flatten() {
            remove_token(container.get_mut("volumeMounts"));
        }
    }
}

/// Removes the selector and labels that the API server generates from the Job's UID.
fn prepare_job(object: &mut Value) {
    const LABELS: [&str; 4] = [
        "controller-uid",
        "batch.kubernetes.io/controller-uid",
        "job-name",
        "batch.kubernetes.io/job-name",
    ];
    if object.pointer("/spec/manualSelector") != Some(&Value::Bool(true)) {
        remove_field(object, "/spec", "selector");
        for pointer in ["/metadata/labels", "/spec/template/metadata/labels"] {
            for label in LABELS {
                remove_field(object, pointer, label);
            }
        }
    }
}

/// Returns a patch that restores a ServiceAccount onto an existing one, such as `default` in a new
/// namespace.
#[must_use]
pub fn service_account_patch(object: &Value) -> Value {
    let mut patch = Map::new();
    for field in [
        "secrets",
        "imagePullSecrets",
        "automountServiceAccountToken",
    ] {
        if let Some(value) = object.get(field) {
            patch.insert(field.into(), value.clone());
        }
    }
    let mut metadata = Map::new();
    for field in ["labels", "annotations"] {
        if let Some(value) = object.pointer(&format!("/metadata/{field}")) {
            metadata.insert(field.into(), value.clone());
        }
    }
    patch.insert("metadata".into(), metadata.into());
    json!(patch)
}
