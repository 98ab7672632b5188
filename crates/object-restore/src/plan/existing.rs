//! Decides which existing objects are reverted to their old content.

use super::merge::{How, Kept, Merged, merge};
use super::scalers::{keep_pods, keeps_pods, target};
use crate::plan::object_id::Id;
use crate::plan::options::Wishes;
use serde_json::Value;
use std::collections::BTreeSet;

/// The `by` value for a scale-down that is left to the user.
const PERSON: &str = "an administrator";
/// Prefix of the skip reason for an object that only controllers have changed.
pub(super) const CHANGED_BY: &str = "modified only by ";
/// The type of the Secrets in which Helm stores releases.
const HELM_RELEASE: &str = "helm.sh/release.v1";

/// The rules for reverting existing objects.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Overwriting {
    /// Workloads whose replica count is set by an autoscaler.
    scaled: BTreeSet<Id>,
    is_whole: bool,
}

impl Overwriting {
    /// `objects` must include the autoscalers.
    pub(super) fn new<'o>(objects: impl Iterator<Item = &'o Value>, wishes: &Wishes) -> Self {
        Overwriting {
            scaled: objects
                .filter_map(|object| target(object, &Id::of(object)))
                .collect(),
            is_whole: wishes.whole,
        }
    }

    /// Returns `live` reverted to the content of `old`, whose `managedFields` are `fields`.
    #[must_use]
    pub fn merged(&self, old: &Value, fields: &[Value], live: &Value) -> Merged {
        let how = How {
            is_scaled: self.scaled.contains(&Id::of(live)),
            is_whole: self.is_whole,
        };
        let mut merged = merge(old, fields, live, how);
        if keeps_pods(&merged.object, live) {
            keep_pods(&mut merged.object, live);
            merged.kept.push(Kept {
                field: "spec.replicas".into(),
                value: live.pointer("/spec/replicas").cloned(),
                by: PERSON.into(),
            });
        }
        merged
    }

    /// Returns why an object is left unchanged, or `None` if it is reverted.
    pub(super) fn reason_to_stay(
        &self,
        old: &Value,
        live: &Value,
        wishes: &Wishes,
    ) -> Option<String> {
        if let Some(owner) = controller_of(live) {
            // Only built-in controllers are sure to regenerate the objects they own.
            return match owner.is_custom() {
                true if self.is_whole => None,
                true => {
                    Some("managed by another object (use --overwrite=all to revert anyway)".into())
                }
                false => Some("managed by another object".into()),
            };
        }
        if live.get("type").and_then(Value::as_str) == Some(HELM_RELEASE) {
            return Some("Helm release history (use helm rollback instead)".into());
        }
        let fields = old.pointer("/metadata/managedFields");
        let fields = fields.and_then(Value::as_array);
        let merged = self.merged(old, fields.map_or(&[], Vec::as_slice), live);
        if merged.object == *live {
            let programs: BTreeSet<_> = merged.kept.iter().map(|kept| kept.by.as_str()).collect();
            return Some(match programs.is_empty() {
                true => "unchanged".into(),
                false if programs.iter().all(|by| *by == PERSON) => {
                    "only the replica count differs. Reverting it could stop all pods or delete \
                     PVCs, so scale down manually if needed"
                        .into()
                }
                false => {
                    let programs: Vec<_> = programs.into_iter().collect();
                    format!("{CHANGED_BY}{}", programs.join(" and "))
                }
            });
        }
        let stays = "already present (use --overwrite to revert)";
        (!wishes.overwrite).then(|| stays.into())
    }
}

/// Returns the controlling owner. It must exist, or the garbage collector would have deleted the
/// object.
fn controller_of(object: &Value) -> Option<Id> {
    let references = object.pointer("/metadata/ownerReferences")?.as_array()?;
    let mut references = references.iter();
    let reference =
        references.find(|reference| reference.get("controller") == Some(&Value::Bool(true)))?;
    let [owner, _] = Id::of(object).owners(reference);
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

    fn reason(live: &Value, wishes: &Wishes) -> Option<String> {
        let overwriting = Overwriting::new(std::iter::empty(), wishes);
        overwriting.reason_to_stay(&object("1", json!({})), live, wishes)
    }

    #[test]
    fn the_volumes_of_pods_that_came_later_are_not_deleted() {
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
            let merged = Overwriting::default().merged(&set(old, policy), &[], &set(live, policy));
            assert_eq!(
                merged.object["spec"]["replicas"], expected,
                "{policy} {old} {live}"
            );
        }
    }

    #[test]
    fn only_objects_that_differ_ask_for_overwrite() {
        let none = Wishes::default();
        let new_life = object("1", json!({"uid": "new", "resourceVersion": "8"}));
        assert_eq!(reason(&new_life, &none).unwrap(), "unchanged");
        let changed = object("2", json!({}));
        assert!(reason(&changed, &none).unwrap().contains("--overwrite"));
        let wishes = Wishes {
            overwrite: true,
            ..none.clone()
        };
        assert_eq!(reason(&changed, &wishes), None);
        let writer = json!({"manager": "operator", "fieldsV1": {"f:data": {"f:a": {}}}});
        let by_operator = object("2", json!({"managedFields": [writer]}));
        let says = "modified only by operator";
        assert_eq!(reason(&by_operator, &none).unwrap(), says);
        assert_eq!(reason(&by_operator, &wishes).unwrap(), says);
    }

    #[test]
    fn what_a_controller_owns_is_not_touched() {
        let owned = |version: &str| {
            let owner =
                json!({"apiVersion": version, "kind": "Owner", "name": "web", "controller": true});
            object("2", json!({"ownerReferences": [owner]}))
        };
        let whole = Wishes {
            overwrite: true,
            whole: true,
            ..Wishes::default()
        };
        assert!(reason(&owned("apps/v1"), &whole).is_some());
        assert!(reason(&owned("db.example/v1"), &whole).is_none());
        let wishes = Wishes {
            whole: false,
            ..whole
        };
        let reason = reason(&owned("db.example/v1"), &wishes).unwrap();
        assert!(reason.contains("--overwrite=all"), "{reason}");
    }

    #[test]
    fn an_autoscaler_names_what_it_scales() {
        let scaler = |version: &str, kind: &str, target: Value| json!({"apiVersion": version, "kind": kind, "metadata": {"name": "a", "namespace": "shop"}, "spec": {"scaleTargetRef": target}});
        let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
        let hpa = scaler("autoscaling/v2", "HorizontalPodAutoscaler", deployment);
        let keda = scaler("keda.sh/v1alpha1", "ScaledObject", json!({"name": "web"}));
        let id = target(&hpa, &Id::of(&hpa)).unwrap();
        assert_eq!(id.to_string(), "deployment.apps/web");
        assert_eq!(id.namespace, "shop");
        assert_eq!(target(&keda, &Id::of(&keda)), Some(id));
    }
}
