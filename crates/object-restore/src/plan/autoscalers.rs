//! Keeps autoscalers from starting workloads that wait for data, and prevents unsafe scale-downs.

use super::json_fields::{annotation, set_field, str_at};
use super::object_id::ObjectId;
use serde_json::{Value, json};

const PAUSED: &str = "autoscaling.keda.sh/paused-replicas";

/// Returns the workload that an autoscaler targets, or `None` for other objects.
pub(super) fn scale_target(scaler: &Value, id: &ObjectId) -> Option<ObjectId> {
    let is_scaler =
        id.is("keda.sh", "ScaledObject") || id.is("autoscaling", "HorizontalPodAutoscaler");
    let reference = scaler.pointer("/spec/scaleTargetRef")?;
    let field_or = |field: &str, default: &'static str| match str_at(reference, field) {
        "" => default.to_string(),
        value => value.to_string(),
    };
    // These are KEDA's defaults.
    let object = json!({
        "apiVersion": field_or("/apiVersion", "apps/v1"), "kind": field_or("/kind", "Deployment"),
        "metadata": {"name": str_at(reference, "/name"), "namespace": id.namespace},
    });
    is_scaler.then(|| ObjectId::from_object(&object))
}

/// Returns a patch that makes an autoscaler leave its target at 0 replicas, and the command that
/// undoes it.
///
/// Returns `None` if no patch is needed, as for a HorizontalPodAutoscaler with `minReplicas` above
/// 0.
pub(super) fn pause_patch(scaler: &Value, id: &ObjectId) -> Option<(Value, String)> {
    if id.is("keda.sh", "ScaledObject") {
        let before = annotation(scaler, PAUSED).and_then(Value::as_str);
        let annotate = id.command("kubectl annotate");
        let resume = match before {
            Some("0") => return None,
            Some(before) => annotate
                .arg(format!("{PAUSED}={before}"))
                .flag("--overwrite"),
            None => annotate.arg(format!("{PAUSED}-")),
        };
        return Some((
            json!({"metadata": {"annotations": {PAUSED: "0"}}}),
            resume.into(),
        ));
    }
    let scales_from_zero = scaler.pointer("/spec/minReplicas") == Some(&json!(0));
    scales_from_zero.then(|| {
        let resume = json!({"spec": {"minReplicas": 0}});
        (
            json!({"spec": {"minReplicas": 1}}),
            id.command("kubectl patch").option("-p", resume).into(),
        )
    })
}

/// Returns whether reverting to `object` would be an unsafe scale-down.
pub(super) fn is_unsafe_scale_down(object: &Value, live: &Value) -> bool {
    const POLICY: &str = "/spec/persistentVolumeClaimRetentionPolicy/whenScaled";
    let deletes = |set: &Value| str_at(set, POLICY) == "Delete";
    let replicas = |set: &Value| set.pointer("/spec/replicas").and_then(Value::as_i64);
    let (Some(old_count), Some(live_count)) = (replicas(object), replicas(live)) else {
        return false;
    };
    // The `Delete` policy deletes the claims of removed pods. A count of 0 may stem from an earlier
    // restore that paused the workload.
    old_count < live_count && (old_count == 0 || deletes(object) || deletes(live))
}

pub(super) fn keep_live_replicas(object: &mut Value, live: &Value) {
    if let Some(live_count) = live.pointer("/spec/replicas") {
        set_field(object, "/spec", "replicas", live_count.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::json_fields::merge_into;

    #[test]
    fn autoscalers_are_paused_at_zero() {
        let mut scaler = json!({
            "apiVersion": "keda.sh/v1alpha1", "kind": "ScaledObject", "metadata": {"name": "web", "namespace": "shop"},
            "spec": {"scaleTargetRef": {"name": "web"}},
        });
        let id = ObjectId::from_object(&scaler);
        assert_eq!(
            scale_target(&scaler, &id).unwrap().to_string(),
            "deployment.apps/web"
        );
        let (patch, resume) = pause_patch(&scaler, &id).unwrap();
        merge_into(&mut scaler, &patch);
        assert_eq!(scaler["metadata"]["annotations"][PAUSED], "0");
        assert_eq!(scaler["metadata"]["name"], "web");
        assert!(resume.ends_with("paused-replicas-"), "{resume}");
        assert_eq!(pause_patch(&scaler, &id), None);
        let scaler = |least: i64| {
            json!({
                "apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "web", "namespace": "shop"},
                "spec": {"minReplicas": least, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db"}},
            })
        };
        let id = ObjectId::from_object(&scaler(0));
        assert_eq!(scale_target(&scaler(0), &id).unwrap().kind, "StatefulSet");
        assert!(pause_patch(&scaler(0), &id).is_some());
        assert!(pause_patch(&scaler(1), &id).is_none());
    }
}
