//! Reverts an existing object field by field.
//!
//! Fields set by users get their old values. Fields set by controllers are kept, because they
//! reflect the current state of the cluster.

use crate::plan::field_managers::{Entries, Who, Writers};
use crate::plan::field_precedence::{Side, side_of};
use crate::plan::object_id::{Id, text};
use kubernetes_objects::field_diff::below;
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// A field that differs from its old value but is not reverted.
#[derive(Debug, Clone, PartialEq)]
pub struct Kept {
    pub field: String,
    /// The live value, or `None` if the field is absent.
    pub value: Option<Value>,
    /// The controller that owns the field.
    pub by: String,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Merged {
    /// The live object with its fields reverted.
    pub object: Value,
    pub kept: Vec<Kept>,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct How {
    /// An autoscaler sets the replica count.
    pub(super) is_scaled: bool,
    /// Also revert fields that controllers own.
    pub(super) is_whole: bool,
}

/// `old_fields` are the `managedFields` of `old`, which may have been stripped from it.
pub(super) fn merge(old: &Value, old_fields: &[Value], live: &Value, how: How) -> Merged {
    let live_fields = live.pointer("/metadata/managedFields");
    let live_fields = live_fields.and_then(Value::as_array);
    let place = Place {
        old: Writers::of(old_fields),
        live: Writers::of(live_fields.map_or(&[], Vec::as_slice)),
    };
    let mut merge = Merge {
        id: Id::of(live),
        is_token: text(live, "/type") == "kubernetes.io/service-account-token",
        is_untracked: place.live.is_empty(),
        how,
        kept: Vec::new(),
    };
    let mut object = live.clone();
    for part in ["labels", "annotations"] {
        let pointer = format!("/metadata/{part}");
        let (old, live) = (old.pointer(&pointer), live.pointer(&pointer));
        let place = place.field("metadata").field(part);
        let value = merge.settled(&format!("metadata.{part}"), old, live, &place);
        if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
            set(metadata, part, value);
        }
    }
    // Other metadata is specific to the live object, and the status describes the present.
    let is_content =
        |name: &&String| !["apiVersion", "kind", "metadata", "status"].contains(&name.as_str());
    for name in names_of(old.as_object(), live.as_object()).filter(is_content) {
        let value = merge.settled(name, old.get(name), live.get(name), &place.field(name));
        if let Some(object) = object.as_object_mut() {
            set(object, name, value);
        }
    }
    Merged {
        object,
        kept: merge.kept,
    }
}

fn names_of<'o>(
    old: Option<&'o Map<String, Value>>,
    live: Option<&'o Map<String, Value>>,
) -> impl Iterator<Item = &'o String> {
    let names: BTreeSet<_> = [old, live]
        .into_iter()
        .flatten()
        .flat_map(Map::keys)
        .collect();
    names.into_iter()
}

fn set(object: &mut Map<String, Value>, name: &str, value: Option<Value>) {
    match value {
        Some(value) => object.insert(name.into(), value),
        None => object.remove(name),
    };
}

/// The managers of one path in the old and the live object.
struct Place<'o> {
    old: Writers<'o>,
    live: Writers<'o>,
}

impl Place<'_> {
    fn field(&self, name: &str) -> Self {
        Place {
            old: self.old.field(name),
            live: self.live.field(name),
        }
    }

    fn entry(&self, entry: &Value) -> Self {
        Place {
            old: self.old.entry(entry),
            live: self.live.entry(entry),
        }
    }
}

/// The merged value of a field. `Settled(None)` removes the field.
enum Choice {
    Settled(Option<Value>),
    /// The field has no manager, so it follows its siblings.
    Open,
}

struct Merge {
    id: Id,
    is_token: bool,
    /// The live object has no `managedFields`.
    is_untracked: bool,
    how: How,
    kept: Vec<Kept>,
}

impl Merge {
    fn keep(&mut self, path: &str, live: Option<&Value>, by: &str) {
        self.kept.push(Kept {
            field: path.into(),
            value: live.cloned(),
            by: by.into(),
        });
    }

    fn settled(
        &mut self,
        path: &str,
        old: Option<&Value>,
        live: Option<&Value>,
        place: &Place<'_>,
    ) -> Option<Value> {
        match self.choice(path, old, live, place) {
            Choice::Settled(value) => value,
            Choice::Open => live.cloned(),
        }
    }

    fn choice(
        &mut self,
        path: &str,
        old: Option<&Value>,
        live: Option<&Value>,
        place: &Place<'_>,
    ) -> Choice {
        if old == live {
            return Choice::Settled(live.cloned());
        }
        if path == "spec.replicas" && self.how.is_scaled {
            self.keep(path, live, "an autoscaler");
            return Choice::Settled(live.cloned());
        }
        match side_of(path, &self.id, live.is_some(), self.is_token) {
            Some(Side::Old) => return Choice::Settled(old.cloned()),
            Some(Side::Live) => return Choice::Settled(live.cloned()),
            None => {}
        }
        let had_any = old.is_some();
        let is_map = is_map(path);
        let object = |value: Option<&Value>| match value {
            Some(Value::Object(object)) => Some(object.clone()),
            None if is_map => Some(Map::new()),
            _ => None,
        };
        if let (Some(old), Some(now)) = (object(old), object(live)) {
            let merged = self.object(path, &old, &now, place);
            return Choice::Settled(match merged == now {
                true => live.cloned(),
                false if merged.is_empty() && !had_any => None,
                false => Some(merged.into()),
            });
        }
        let list = |value: Option<&Value>| match value {
            Some(Value::Array(list)) => Some(list.clone()),
            None => Some(Vec::new()),
            _ => None,
        };
        let entries = place.live.entries().or_else(|| place.old.entries());
        if let (Some(entries), Some(old), Some(now)) = (entries, list(old), list(live))
            && let (Some(old), Some(now)) = (named(old, &entries), named(now, &entries))
        {
            let merged = self.list(path, &old, &now, place);
            return Choice::Settled((had_any || !merged.is_empty()).then_some(merged.into()));
        }
        self.leaf(path, old, live, place)
    }

    fn object(
        &mut self,
        path: &str,
        old: &Map<String, Value>,
        live: &Map<String, Value>,
        place: &Place<'_>,
    ) -> Map<String, Value> {
        let mut merged = live.clone();
        let mut open = Vec::new();
        for name in names_of(Some(old), Some(live)) {
            let (old, live) = (old.get(name), live.get(name));
            match self.choice(&below(path, name), old, live, &place.field(name)) {
                Choice::Settled(value) => set(&mut merged, name, value),
                Choice::Open => open.push(name),
            }
        }
        // Defaults depend on their siblings: `RollingUpdate` has other fields than `Recreate`.
        // Defaults directly under a top-level field can be immutable, so they are kept.
        if merged != *live && path.contains('.') && !is_map(path) {
            for name in open {
                set(&mut merged, name, old.get(name).cloned());
            }
        }
        merged
    }

    /// Merges a list in its old order, as `kubectl apply` does. An entry added since stays after
    /// its current predecessor.
    fn list(
        &mut self,
        path: &str,
        old: &[(String, Value)],
        live: &[(String, Value)],
        place: &Place<'_>,
    ) -> Vec<Value> {
        let find = |list: &[(String, Value)], name: &str| {
            let found = list.iter().find(|(own, _)| own == name);
            found.map(|(_, value)| value.clone())
        };
        let mut merged: Vec<(&String, Value)> = Vec::new();
        for (name, value) in old {
            let now = find(live, name);
            let path = format!("{path}[{name}]");
            let value = self.settled(&path, Some(value), now.as_ref(), &place.entry(value));
            merged.extend(value.map(|value| (name, value)));
        }
        let mut before = None;
        for (name, value) in live {
            if find(old, name).is_none() {
                let path = format!("{path}[{name}]");
                if let Some(value) = self.settled(&path, None, Some(value), &place.entry(value)) {
                    let after = merged.iter().position(|(own, _)| Some(*own) == before);
                    merged.insert(after.map_or(0, |at| at + 1), (name, value));
                }
            }
            if merged.iter().any(|(own, _)| *own == name) {
                before = Some(name);
            }
        }
        let is_by_people = self.is_untracked
            || self.how.is_whole
            || [&place.old, &place.live]
                .iter()
                .any(|writers| writers.who() == Who::Person);
        if !is_by_people {
            merged.sort_by_key(|(name, _)| live.iter().position(|(own, _)| own == *name));
        }
        merged.into_iter().map(|(_, value)| value).collect()
    }

    fn leaf(
        &mut self,
        path: &str,
        old: Option<&Value>,
        live: Option<&Value>,
        place: &Place<'_>,
    ) -> Choice {
        let now = live.map_or(Who::Nobody, |_| place.live.who());
        // Removals are not tracked, so use the manager that had set the field.
        let who = match now {
            Who::Nobody if old.is_some() => place.old.who(),
            who => who,
        };
        match who {
            _ if self.how.is_whole => Choice::Settled(old.cloned()),
            Who::Person => Choice::Settled(old.cloned()),
            Who::Program(name) => {
                self.keep(path, live, name);
                Choice::Settled(live.cloned())
            }
            Who::Nobody if self.is_untracked => Choice::Settled(old.cloned()),
            Who::Nobody => Choice::Open,
        }
    }
}

/// Returns whether the value at `path` is a map of independent entries.
fn is_map(path: &str) -> bool {
    let is_metadata = path == "metadata.labels" || path == "metadata.annotations";
    is_metadata
        || path.ends_with(".metadata.labels")
        || path.ends_with(".metadata.annotations")
        || path == "data"
}

/// Pairs list entries with their keys. Returns `None` if a key is repeated.
fn named(list: Vec<Value>, entries: &Entries) -> Option<Vec<(String, Value)>> {
    let plain = |value: &Value| value.as_str().map_or(value.to_string(), str::to_string);
    let name_of = |entry: &Value| match entries {
        Entries::Values => plain(entry),
        Entries::Named(fields) => {
            let values = fields.iter().filter_map(|field| entry.get(field));
            values.map(plain).collect::<Vec<_>>().join("/")
        }
    };
    let names: BTreeSet<_> = list.iter().map(name_of).collect();
    (names.len() == list.len()).then(|| {
        let named = list.into_iter().map(|entry| (name_of(&entry), entry));
        named.collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn wrote(manager: &str, fields: Value) -> Value {
        json!({"manager": manager, "operation": "Update", "fieldsV1": fields})
    }

    fn deployment(spec: Value, managed: Vec<Value>) -> Value {
        json!({
            "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"name": "web", "namespace": "shop", "uid": "now", "resourceVersion": "9", "managedFields": managed},
            "spec": spec, "status": {"replicas": 1},
        })
    }

    fn merged(old: &Value, live: &Value, how: How) -> Merged {
        let fields = old["metadata"]["managedFields"].as_array().unwrap().clone();
        merge(old, &fields, live, how)
    }

    fn containers(all: Value) -> Value {
        json!({"template": {"spec": {"containers": all}}})
    }

    fn owned(entries: Value) -> Value {
        json!({"f:spec": {"f:template": {"f:spec": {"f:containers": entries}}}})
    }

    #[test]
    fn an_image_goes_back_and_what_a_controller_added_to_the_same_pods_stays() {
        let image = json!({".": {}, "f:name": {}, "f:image": {}});
        let by_person = wrote("kubectl-set", owned(json!({"k:{\"name\":\"web\"}": image})));
        let old = deployment(
            containers(json!([{"name": "web", "image": "a"}])),
            vec![by_person.clone()],
        );
        let mut live = deployment(
            containers(json!([
                {"name": "proxy", "image": "p"}, {"name": "web", "image": "b", "resources": {"cpu": 2}}, {"name": "debug", "image": "d"}
            ])),
            vec![
                by_person,
                wrote(
                    "kubectl-edit",
                    owned(json!({"k:{\"name\":\"debug\"}": image})),
                ),
                wrote(
                    "injector",
                    owned(
                        json!({"k:{\"name\":\"proxy\"}": image, "k:{\"name\":\"web\"}": {"f:resources": {}}}),
                    ),
                ),
            ],
        );
        let result = merged(&old, &live, How::default());
        live["spec"] = containers(json!([
            {"name": "proxy", "image": "p"}, {"name": "web", "image": "a", "resources": {"cpu": 2}}
        ]));
        assert_eq!(result.object, live);
        let kept: Vec<_> = result.kept.iter().map(|kept| kept.field.as_str()).collect();
        let of = |name: &str| format!("spec.template.spec.containers[{name}]");
        assert_eq!(kept, [of("web") + ".resources", of("proxy")]);
        assert_eq!(result.kept[0].by, "injector");
        let whole = How {
            is_whole: true,
            ..How::default()
        };
        assert_eq!(merged(&old, &live, whole).object["spec"], old["spec"]);
    }

    #[test]
    fn replicas_go_back_unless_an_autoscaler_decides_about_them() {
        let by = |name: &str| vec![wrote(name, json!({"f:spec": {"f:replicas": {}}}))];
        let old = deployment(json!({"replicas": 3}), by("kubectl-create"));
        let replicas = |live: &Value, is_scaled: bool| {
            let how = How {
                is_scaled,
                ..How::default()
            };
            merged(&old, live, how).object["spec"]["replicas"].clone()
        };
        let by_person = deployment(json!({"replicas": 0}), by("kubectl"));
        assert_eq!(replicas(&by_person, false), 3);
        assert_eq!(replicas(&by_person, true), 0);
        let by_controller = deployment(json!({"replicas": 50}), by("kube-controller-manager"));
        assert_eq!(replicas(&by_controller, false), 50);
    }

    #[test]
    fn pods_do_not_start_again_only_because_a_person_had_restarted_them() {
        let template = |annotations: Value| json!({"template": {"metadata": annotations}});
        let restart = json!({"f:spec": {"f:template": {"f:metadata": {"f:annotations": {".": {}, "f:kubectl.kubernetes.io/restartedAt": {}, "f:note": {}}}}}});
        let old = deployment(template(json!({})), Vec::new());
        let note =
            json!({"annotations": {"kubectl.kubernetes.io/restartedAt": "now", "note": "x"}});
        let live = deployment(template(note), vec![wrote("kubectl-rollout", restart)]);
        let annotations = json!({"annotations": {"kubectl.kubernetes.io/restartedAt": "now"}});
        let result = merged(&old, &live, How::default());
        assert_eq!(result.object["spec"], template(annotations));
    }

    #[test]
    fn the_status_labels_of_controllers_and_a_renewed_certificate_stay() {
        let object = |status: &str, labels: Value, bundle: &str, managed: Vec<Value>| {
            json!({
                "apiVersion": "shop.example/v1", "kind": "Widget",
                "metadata": {"name": "app", "labels": labels, "managedFields": managed},
                "webhooks": [{"name": "a", "clientConfig": {"caBundle": bundle}}], "status": status,
            })
        };
        let hooks =
            json!({"f:webhooks": {"k:{\"name\":\"a\"}": {"f:clientConfig": {"f:caBundle": {}}}}});
        let label = |name: &str| json!({"f:metadata": {"f:labels": {name: {}}}});
        let old = object(
            "old",
            json!({"team": "a"}),
            "old",
            vec![wrote("helm", hooks.clone()), wrote("helm", label("f:team"))],
        );
        let live = object(
            "live",
            json!({"by": "operator", "mine": "1"}),
            "live",
            vec![
                wrote("cainjector", hooks),
                wrote("operator", label("f:by")),
                wrote("kubectl-label", label("f:mine")),
            ],
        );
        let result = merged(&old, &live, How::default()).object;
        assert_eq!(result["status"], "live");
        assert_eq!(result["webhooks"], live["webhooks"]);
        assert_eq!(
            result["metadata"]["labels"],
            json!({"team": "a", "by": "operator"})
        );
        assert_eq!(merged(&live, &live, How::default()).object, live);
    }

    #[test]
    fn defaults_follow_what_a_person_has_set_beside_them() {
        let strategy = |strategy: Value| json!({"strategy": strategy});
        let recreate = json!({"f:spec": {"f:strategy": {"f:type": {}}}});
        let old = deployment(
            strategy(json!({"type": "Recreate"})),
            vec![wrote("helm", recreate)],
        );
        let rolling = json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1}});
        let live = deployment(
            strategy(rolling),
            vec![wrote("helm", json!({"f:spec": {"f:replicas": {}}}))],
        );
        let result = merged(&old, &live, How::default());
        assert_eq!(result.object["spec"], old["spec"]);
    }

    #[test]
    fn a_service_gets_its_old_ports_back_and_keeps_its_address() {
        let service = |address: &str, port: i32| {
            let ports = json!({"f:spec": {"f:ports": {"k:{\"port\":80,\"protocol\":\"TCP\"}": {".": {}, "f:port": {}}}}});
            json!({
                "apiVersion": "v1", "kind": "Service",
                "metadata": {"name": "web", "managedFields": [wrote("kubectl-create", ports)]},
                "spec": {"clusterIP": address, "ports": [{"port": 80, "protocol": "TCP", "nodePort": port}]},
            })
        };
        let result = merged(&service("a", 30080), &service("b", 31000), How::default());
        assert_eq!(result.object["spec"], service("b", 30080)["spec"]);
    }

    #[test]
    fn a_pod_that_was_made_again_keeps_its_account() {
        let pod = |volume: &str| {
            let mount = json!({"name": volume, "mountPath": "/var/run/secrets/kubernetes.io/serviceaccount"});
            let mounts = json!({"f:volumeMounts": {"k:{\"mountPath\":\"/var/run/secrets/kubernetes.io/serviceaccount\"}": {}}});
            let containers = json!({"k:{\"name\":\"a\"}": mounts});
            let volumes = json!({format!("k:{{\"name\":\"{volume}\"}}"): {}});
            let fields = json!({"f:spec": {"f:containers": containers, "f:volumes": volumes}});
            json!({
                "apiVersion": "v1", "kind": "Pod",
                "metadata": {"name": "web", "managedFields": [wrote("kubectl-run", fields)]},
                "spec": {"containers": [{"name": "a", "volumeMounts": [mount]}], "volumes": [{"name": volume}]},
            })
        };
        let live = pod("kube-api-access-b");
        let result = merged(&pod("kube-api-access-a"), &live, How::default());
        assert_eq!(result.object, live);
    }

    #[test]
    fn a_token_and_the_volume_of_a_claim_stay() {
        let object = |kind: &str, rest: Value| {
            let mut object = rest;
            object["apiVersion"] = "v1".into();
            object["kind"] = kind.into();
            object["metadata"] = json!({"name": "a", "managedFields": []});
            object
        };
        let token = |token: &str| {
            object(
                "Secret",
                json!({"type": "kubernetes.io/service-account-token", "data": {"token": token}}),
            )
        };
        let claim = |volume: &str| {
            object(
                "PersistentVolumeClaim",
                json!({"spec": {"volumeName": volume}}),
            )
        };
        for (old, live) in [(token("a"), token("b")), (claim("a"), claim("b"))] {
            assert_eq!(merged(&old, &live, How::default()).object, live);
        }
    }
}
