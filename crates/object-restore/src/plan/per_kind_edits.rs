//! Adjusts objects of specific kinds so that they can be recreated.

use super::strip_metadata::remove_annotations;
use crate::plan::object_id::{ObjectId, str_at};
use serde_json::{Map, Value, json};
use text::shell::ShellCommand;

/// Removes `field` from the map at the JSON pointer `parent`.
pub(super) fn remove_field(object: &mut Value, parent: &str, field: &str) {
    if let Some(parent) = object.pointer_mut(parent).and_then(Value::as_object_mut) {
        parent.remove(field);
    }
}

/// Adjusts an object of a built-in kind so that the API server accepts it as new.
pub(super) fn prepare_for_create(object: &mut Value, id: &ObjectId, has_owner: bool) {
    match (id.group.as_str(), id.kind.as_str()) {
        ("", "Pod") => prepare_pod(object),
        ("batch", "Job") => prepare_job(object),
        ("apps", "ReplicaSet") if has_owner => {
            // The Deployment adopts it and sets the replica count.
            if let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) {
                spec.insert("replicas".into(), 0.into());
            }
        }
        ("", "Secret") if str_at(object, "/type") == "kubernetes.io/service-account-token" => {
            // The old token is invalid. If it is absent, the token controller issues a new one.
            remove_annotations(object, &["kubernetes.io/service-account.uid"]);
            for field in ["token", "ca.crt", "namespace"] {
                remove_field(object, "/data", field);
            }
        }
        ("", "Namespace") => remove_field(object, "/spec", "finalizers"),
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
    let is_token = |name: &str| name.starts_with("kube-api-access-");
    let volumes = object
        .pointer_mut("/spec/volumes")
        .and_then(Value::as_array_mut);
    if let Some(volumes) = volumes {
        volumes.retain(|volume| !is_token(str_at(volume, "/name")));
    }
    for containers in ["/spec/containers", "/spec/initContainers"] {
        let containers = object.pointer_mut(containers).and_then(Value::as_array_mut);
        for container in containers.into_iter().flatten() {
            let mounts = container
                .get_mut("volumeMounts")
                .and_then(Value::as_array_mut);
            if let Some(mounts) = mounts {
                mounts.retain(|mount| !is_token(str_at(mount, "/name")));
            }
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

pub(super) enum WorkloadStop {
    /// The workload is stopped, and this command starts it.
    Stopped(String),
    /// The workload was already stopped.
    AlreadyStopped,
    Unsupported,
}

/// Scales a workload to zero or suspends it.
pub(super) fn stop_workload(object: &mut Value, id: &ObjectId) -> WorkloadStop {
    let kubectl = |program| {
        ShellCommand::new(program)
            .arg(id)
            .option("-n", &id.namespace)
    };
    let is_scaled_job = id.is("keda.sh", "ScaledJob");
    if is_scaled_job && let Some(metadata) = object.get_mut("metadata") {
        let name = "autoscaling.keda.sh/paused";
        super::autoscalers::merge_into(metadata, &json!({"annotations": {name: "true"}}));
        return WorkloadStop::Stopped(kubectl("kubectl annotate").arg(format!("{name}-")).into());
    }
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else {
        return WorkloadStop::Unsupported;
    };
    if id.is("batch", "CronJob") || id.is("batch", "Job") {
        if spec.insert("suspend".into(), true.into()) == Some(Value::Bool(true)) {
            return WorkloadStop::AlreadyStopped;
        }
        let patch = json!({"spec": {"suspend": false}});
        return WorkloadStop::Stopped(kubectl("kubectl patch").option("-p", patch).into());
    }
    let is_scalable = [
        "Deployment",
        "StatefulSet",
        "ReplicaSet",
        "ReplicationController",
    ]
    .contains(&id.kind.as_str());
    // Custom workloads, such as Argo Rollouts, can also have a replica count.
    if !(is_scalable || id.is_custom() && spec.contains_key("replicas")) {
        return WorkloadStop::Unsupported;
    }
    let replicas = spec.insert("replicas".into(), 0.into());
    match replicas.and_then(|number| number.as_i64()).unwrap_or(1) {
        0 => WorkloadStop::AlreadyStopped,
        replicas => WorkloadStop::Stopped(
            kubectl("kubectl scale")
                .option("--replicas=", replicas)
                .into(),
        ),
    }
}

pub(super) fn pod_spec(object: &Value) -> Option<&Value> {
    [
        "/spec/jobTemplate/spec/template/spec",
        "/spec/jobTargetRef/template/spec",
        "/spec/template/spec",
    ]
    .iter()
    .find_map(|pointer| object.pointer(pointer))
    .or_else(|| {
        object
            .get("spec")
            .filter(|_| str_at(object, "/kind") == "Pod")
    })
}

/// Returns whether applying `patch` would leave the object unchanged.
pub(super) fn contains_patch(object: &Value, patch: &Value) -> bool {
    match (object, patch) {
        (Value::Object(object), Value::Object(patch)) => patch.iter().all(|(name, value)| {
            let is_empty = value.as_object().is_some_and(Map::is_empty);
            is_empty
                || object
                    .get(name)
                    .is_some_and(|current| contains_patch(current, value))
        }),
        _ => object == patch,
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
