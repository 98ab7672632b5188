//! What gives a workload its number of pods, and so would start one that waits for its data.

use crate::plan::object_id::{Id, text};
use serde_json::{Value, json};
use text::shell::ShellCommand;

const PAUSED: &str = "autoscaling.keda.sh/paused-replicas";

/// The workload that it scales. `None` if it scales nothing.
pub(super) fn target(scaler: &Value, id: &Id) -> Option<Id> {
    let is_scaler =
        id.is("keda.sh", "ScaledObject") || id.is("autoscaling", "HorizontalPodAutoscaler");
    let reference = scaler.pointer("/spec/scaleTargetRef")?;
    let or = |field: &str, default: &'static str| match text(reference, field) {
        "" => default.to_string(),
        own => own.to_string(),
    };
    // The defaults are those of KEDA.
    let object = json!({
        "apiVersion": or("/apiVersion", "apps/v1"), "kind": or("/kind", "Deployment"),
        "metadata": {"name": text(reference, "/name"), "namespace": id.namespace},
    });
    is_scaler.then(|| Id::of(&object))
}

/// What makes it leave a workload at 0 pods, and the command that ends this. `None` if it does so by itself, as a HorizontalPodAutoscaler with at least one pod.
pub(super) fn hold(scaler: &Value, id: &Id) -> Option<(Value, String)> {
    let kubectl = |program| {
        ShellCommand::new(program)
            .arg(id)
            .option("-n", &id.namespace)
    };
    if id.is("keda.sh", "ScaledObject") {
        let annotations = scaler.pointer("/metadata/annotations");
        let before = annotations
            .and_then(|all| all.get(PAUSED))
            .and_then(Value::as_str);
        let annotate = kubectl("kubectl annotate");
        let end = match before {
            Some("0") => return None,
            Some(before) => annotate
                .arg(format!("{PAUSED}={before}"))
                .flag("--overwrite"),
            None => annotate.arg(format!("{PAUSED}-")),
        };
        return Some((
            json!({"metadata": {"annotations": {PAUSED: "0"}}}),
            end.into(),
        ));
    }
    let can_begin_at_none = scaler.pointer("/spec/minReplicas") == Some(&json!(0));
    can_begin_at_none.then(|| {
        let end = json!({"spec": {"minReplicas": 0}});
        (
            json!({"spec": {"minReplicas": 1}}),
            kubectl("kubectl patch").option("-p", end).into(),
        )
    })
}

/// Gives an object the fields of a patch.
pub(super) fn add(object: &mut Value, patch: &Value) {
    match (object, patch) {
        (Value::Object(object), Value::Object(patch)) => {
            for (name, value) in patch {
                add(object.entry(name).or_insert(Value::Null), value);
            }
        }
        (object, patch) => *object = patch.clone(),
    }
}

/// Whether a workload keeps the pods that it has, although it had fewer then.
pub(super) fn keeps_pods(object: &Value, live: &Value) -> bool {
    const POLICY: &str = "/spec/persistentVolumeClaimRetentionPolicy/whenScaled";
    let deletes = |set: &Value| text(set, POLICY) == "Delete";
    let replicas = |set: &Value| set.pointer("/spec/replicas").and_then(Value::as_i64);
    let (Some(then), Some(now)) = (replicas(object), replicas(live)) else {
        return false;
    };
    // This policy deletes the volumes of the others. And it may have had none because we ourselves had stopped it, until its data was back.
    then < now && (then == 0 || deletes(object) || deletes(live))
}

/// Leaves the number of pods as it is.
pub(super) fn keep_pods(object: &mut Value, live: &Value) {
    if let (Some(spec), Some(now)) = (
        object.get_mut("spec").and_then(Value::as_object_mut),
        live.pointer("/spec/replicas"),
    ) {
        spec.insert("replicas".into(), now.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_workload_that_waits_is_not_scaled_up() {
        let mut scaler = json!({
            "apiVersion": "keda.sh/v1alpha1", "kind": "ScaledObject", "metadata": {"name": "web", "namespace": "shop"},
            "spec": {"scaleTargetRef": {"name": "web"}},
        });
        let id = Id::of(&scaler);
        assert_eq!(
            target(&scaler, &id).unwrap().to_string(),
            "deployment.apps/web"
        );
        let (patch, end) = hold(&scaler, &id).unwrap();
        add(&mut scaler, &patch);
        assert_eq!(scaler["metadata"]["annotations"][PAUSED], "0");
        assert_eq!(scaler["metadata"]["name"], "web");
        assert!(end.ends_with("paused-replicas-"), "{end}");
        assert_eq!(hold(&scaler, &id), None);
        let scaler = |least: i64| {
            json!({
                "apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "web", "namespace": "shop"},
                "spec": {"minReplicas": least, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db"}},
            })
        };
        let id = Id::of(&scaler(0));
        assert_eq!(target(&scaler(0), &id).unwrap().kind, "StatefulSet");
        assert!(hold(&scaler(0), &id).is_some());
        assert!(hold(&scaler(1), &id).is_none());
    }
}
