//! Decides which existing objects are reverted to their old content.

use super::autoscalers::{is_unsafe_scale_down, keep_live_replicas, scale_target};
use super::json_fields::{array_at, array_items, str_at};
use super::object_id::ObjectId;
use super::options::ObjectRestoreOptions;
use super::revert_fields::{FieldRevertResult, MergeOptions, UnrevertedField, merge};
use serde_json::Value;
use std::collections::BTreeSet;

/// The `by` value for a scale-down that is left to the user.
const BY_ADMINISTRATOR: &str = "an administrator";
/// Prefix of the skip reason for an object that only controllers have changed.
pub(super) const MODIFIED_BY_PREFIX: &str = "modified only by ";
/// The type of the Secrets in which Helm stores releases.
const HELM_RELEASE: &str = "helm.sh/release.v1";

/// The rules for reverting existing objects.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct OverwritePolicy {
    /// Workloads whose replica count is set by an autoscaler.
    scaled: BTreeSet<ObjectId>,
    revert_all: bool,
}

impl OverwritePolicy {
    /// `objects` must include the autoscalers.
    pub(super) fn new<'o>(
        objects: impl Iterator<Item = &'o Value>,
        options: &ObjectRestoreOptions,
    ) -> Self {
        OverwritePolicy {
            scaled: objects
                .filter_map(|object| scale_target(object, &ObjectId::from_object(object)))
                .collect(),
            revert_all: options.overwrite_all,
        }
    }

    /// Returns `live` reverted to the content of `old`, whose `managedFields` are `fields`.
    #[must_use]
    pub fn revert_object(&self, old: &Value, fields: &[Value], live: &Value) -> FieldRevertResult {
        let options = MergeOptions {
            is_scaled: self.scaled.contains(&ObjectId::from_object(live)),
            revert_all: self.revert_all,
        };
        let mut merged = merge(old, fields, live, options);
        if is_unsafe_scale_down(&merged.object, live) {
            keep_live_replicas(&mut merged.object, live);
            merged.kept.push(UnrevertedField {
                field: "spec.replicas".into(),
                value: live.pointer("/spec/replicas").cloned(),
                manager: BY_ADMINISTRATOR.into(),
            });
        }
        merged
    }

    /// Returns why an object is left unchanged, or `None` if it is reverted.
    pub(super) fn reason_to_skip(
        &self,
        old: &Value,
        live: &Value,
        options: &ObjectRestoreOptions,
    ) -> Option<String> {
        if let Some(owner) = controlling_owner(live) {
            // Only built-in controllers are sure to regenerate the objects they own.
            return if !owner.is_custom() {
                Some("managed by another object".into())
            } else if self.revert_all {
                None
            } else {
                Some("managed by another object (use --overwrite=all to revert anyway)".into())
            };
        }
        if str_at(live, "/type") == HELM_RELEASE {
            return Some("Helm release history (use helm rollback instead)".into());
        }
        let merged = self.revert_object(old, array_at(old, "/metadata/managedFields"), live);
        if merged.object == *live {
            let controllers: BTreeSet<_> = merged
                .kept
                .iter()
                .map(|kept| kept.manager.as_str())
                .collect();
            return Some(if controllers.is_empty() {
                "unchanged".into()
            } else if controllers
                .iter()
                .all(|manager| *manager == BY_ADMINISTRATOR)
            {
                "only the replica count differs. Reverting it could stop all pods or delete \
                 PVCs, so scale down manually if needed"
                    .into()
            } else {
                let controllers: Vec<_> = controllers.into_iter().collect();
                format!("{MODIFIED_BY_PREFIX}{}", controllers.join(" and "))
            });
        }
        let reason = "already present (use --overwrite to revert)";
        (!options.overwrite).then(|| reason.into())
    }
}

/// Returns the controlling owner. It must exist, or the garbage collector would have deleted the
/// object.
fn controlling_owner(object: &Value) -> Option<ObjectId> {
    let mut references = array_items(object, "/metadata/ownerReferences");
    let reference = references.find(|reference| reference["controller"] == true)?;
    let [owner, _] = ObjectId::from_object(object).owner_candidates(reference);
    Some(owner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn object(data: &str, metadata: Value) -> Value {
        let mut object = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "data": {"a": data},
            "metadata": {"name": "web", "namespace": "shop"},
        });
        let fields = metadata.as_object().unwrap().clone();
        object["metadata"].as_object_mut().unwrap().extend(fields);
        object
    }

    fn reason(live: &Value, options: &ObjectRestoreOptions) -> Option<String> {
        let overwriting = OverwritePolicy::new(std::iter::empty(), options);
        overwriting.reason_to_skip(&object("1", json!({})), live, options)
    }

    #[test]
    fn revert_avoids_destructive_scale_down() {
        let set = |replicas: u32, policy: &str| {
            json!({
                "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"},
                "spec": {"replicas": replicas, "persistentVolumeClaimRetentionPolicy": {"whenScaled": policy}},
            })
        };
        for (policy, old, live, expected) in [
            ("Delete", 3, 5, 5),
            ("Delete", 5, 3, 5),
            ("Retain", 3, 5, 3),
            ("Retain", 0, 5, 5),
        ] {
            let merged = OverwritePolicy::default().revert_object(
                &set(old, policy),
                &[],
                &set(live, policy),
            );
            assert_eq!(
                merged.object["spec"]["replicas"], expected,
                "{policy} {old} {live}"
            );
        }
    }

    #[test]
    fn only_changed_objects_need_overwrite() {
        let none = ObjectRestoreOptions::default();
        let recreated = object("1", json!({"uid": "new", "resourceVersion": "8"}));
        assert_eq!(reason(&recreated, &none).unwrap(), "unchanged");
        let changed = object("2", json!({}));
        assert!(reason(&changed, &none).unwrap().contains("--overwrite"));
        let options = ObjectRestoreOptions {
            overwrite: true,
            ..none.clone()
        };
        assert_eq!(reason(&changed, &options), None);
        let writer = json!({"manager": "operator", "fieldsV1": {"f:data": {"f:a": {}}}});
        let by_operator = object("2", json!({"managedFields": [writer]}));
        let says = "modified only by operator";
        assert_eq!(reason(&by_operator, &none).unwrap(), says);
        assert_eq!(reason(&by_operator, &options).unwrap(), says);
    }

    #[test]
    fn controller_owned_objects_are_skipped() {
        let owned = |version: &str| {
            let owner =
                json!({"apiVersion": version, "kind": "Owner", "name": "web", "controller": true});
            object("2", json!({"ownerReferences": [owner]}))
        };
        let overwrite_all = ObjectRestoreOptions {
            overwrite: true,
            overwrite_all: true,
            ..ObjectRestoreOptions::default()
        };
        assert!(reason(&owned("apps/v1"), &overwrite_all).is_some());
        assert!(reason(&owned("db.example/v1"), &overwrite_all).is_none());
        let options = ObjectRestoreOptions {
            overwrite_all: false,
            ..overwrite_all
        };
        let reason = reason(&owned("db.example/v1"), &options).unwrap();
        assert!(reason.contains("--overwrite=all"), "{reason}");
    }

    #[test]
    fn resolves_autoscaler_target() {
        let scaler = |version: &str, kind: &str, target: Value| json!({"apiVersion": version, "kind": kind, "metadata": {"name": "a", "namespace": "shop"}, "spec": {"scaleTargetRef": target}});
        let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
        let hpa = scaler("autoscaling/v2", "HorizontalPodAutoscaler", deployment);
        let keda = scaler("keda.sh/v1alpha1", "ScaledObject", json!({"name": "web"}));
        let id = scale_target(&hpa, &ObjectId::from_object(&hpa)).unwrap();
        assert_eq!(id.to_string(), "deployment.apps/web");
        assert_eq!(id.namespace, "shop");
        assert_eq!(scale_target(&keda, &ObjectId::from_object(&keda)), Some(id));
    }
}
