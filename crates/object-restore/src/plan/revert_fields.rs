//! Reverts an existing object field by field.
//!
//! Fields set by users get their old values. Fields set by controllers are kept, because they
//! reflect the current state of the cluster.

use super::field_managers::{FieldManagers, FieldOwner, ListKeys};
use super::json_fields::{NON_CONTENT_FIELDS, array_at, set_or_remove, str_at};
use super::object_id::ObjectId;
use kubernetes_objects::field_diff::join_field_path;
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// A field that differs from its old value but is not reverted.
#[derive(Debug, Clone, PartialEq)]
pub struct UnrevertedField {
    pub field: String,
    /// The live value, or `None` if the field is absent.
    pub value: Option<Value>,
    /// The controller that owns the field.
    pub manager: String,
}

#[derive(Debug, Clone, PartialEq)]
pub struct FieldRevertResult {
    pub object: Value,
    pub kept: Vec<UnrevertedField>,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct MergeOptions {
    /// An autoscaler sets the replica count.
    pub(super) is_scaled: bool,
    /// Also revert fields that controllers own.
    pub(super) revert_all: bool,
}

/// `old_fields` are the `managedFields` of `old`, which may have been stripped from it.
pub(super) fn merge(
    old: &Value,
    old_fields: &[Value],
    live: &Value,
    options: MergeOptions,
) -> FieldRevertResult {
    let managers = PathManagers {
        old: FieldManagers::from_managed_fields(old_fields),
        live: FieldManagers::from_managed_fields(array_at(live, "/metadata/managedFields")),
    };
    let mut merge = FieldMerger {
        id: ObjectId::from_object(live),
        is_token: str_at(live, "/type") == "kubernetes.io/service-account-token",
        is_untracked: managers.live.is_empty(),
        options,
        kept: Vec::new(),
    };
    let mut object = live.clone();
    for part in ["labels", "annotations"] {
        let pointer = format!("/metadata/{part}");
        let (old, live) = (old.pointer(&pointer), live.pointer(&pointer));
        let managers = managers.field("metadata").field(part);
        let value = merge.merge_value(&format!("metadata.{part}"), old, live, &managers);
        if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
            set_or_remove(metadata, part, value);
        }
    }
    // Other metadata is specific to the live object, and the status describes the present.
    let is_content = |name: &&String| !NON_CONTENT_FIELDS.contains(&name.as_str());
    for name in union_of_keys(old.as_object(), live.as_object()).filter(is_content) {
        let value = merge.merge_value(name, old.get(name), live.get(name), &managers.field(name));
        if let Some(object) = object.as_object_mut() {
            set_or_remove(object, name, value);
        }
    }
    FieldRevertResult {
        object,
        kept: merge.kept,
    }
}

fn union_of_keys<'o>(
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

/// The managers of one path in the old and the live object.
struct PathManagers<'o> {
    old: FieldManagers<'o>,
    live: FieldManagers<'o>,
}

impl PathManagers<'_> {
    fn field(&self, name: &str) -> Self {
        PathManagers {
            old: self.old.field(name),
            live: self.live.field(name),
        }
    }

    fn entry(&self, entry: &Value) -> Self {
        PathManagers {
            old: self.old.entry(entry),
            live: self.live.entry(entry),
        }
    }
}

/// The merged value of a field. `Decided(None)` removes the field.
enum FieldChoice {
    Decided(Option<Value>),
    /// The field has no manager, so it follows its siblings.
    Undecided,
}

struct FieldMerger {
    id: ObjectId,
    /// The object is a ServiceAccount token Secret.
    is_token: bool,
    /// The live object has no `managedFields`.
    is_untracked: bool,
    options: MergeOptions,
    kept: Vec<UnrevertedField>,
}

impl FieldMerger {
    fn keep(&mut self, path: &str, live: Option<&Value>, manager: &str) {
        self.kept.push(UnrevertedField {
            field: path.into(),
            value: live.cloned(),
            manager: manager.into(),
        });
    }

    fn merge_value(
        &mut self,
        path: &str,
        old: Option<&Value>,
        live: Option<&Value>,
        managers: &PathManagers<'_>,
    ) -> Option<Value> {
        match self.choose(path, old, live, managers) {
            FieldChoice::Decided(value) => value,
            FieldChoice::Undecided => live.cloned(),
        }
    }

    fn choose(
        &mut self,
        path: &str,
        old: Option<&Value>,
        live: Option<&Value>,
        managers: &PathManagers<'_>,
    ) -> FieldChoice {
        if old == live {
            return FieldChoice::Decided(live.cloned());
        }
        if path == "spec.replicas" && self.options.is_scaled {
            self.keep(path, live, "an autoscaler");
            return FieldChoice::Decided(live.cloned());
        }
        if let Some(value) = self.forced_value(path, old, live) {
            return FieldChoice::Decided(value.cloned());
        }
        let had_value = old.is_some();
        let is_map = is_map(path);
        let object = |value: Option<&Value>| match value {
            Some(Value::Object(object)) => Some(object.clone()),
            None if is_map => Some(Map::new()),
            _ => None,
        };
        if let (Some(old), Some(now)) = (object(old), object(live)) {
            let merged = self.merge_map(path, &old, &now, managers);
            return FieldChoice::Decided(if merged == now {
                live.cloned()
            } else if merged.is_empty() && !had_value {
                None
            } else {
                Some(merged.into())
            });
        }
        let list = |value: Option<&Value>| match value {
            Some(Value::Array(list)) => Some(list.clone()),
            None => Some(Vec::new()),
            _ => None,
        };
        let entries = managers
            .live
            .list_keys()
            .or_else(|| managers.old.list_keys());
        if let (Some(entries), Some(old), Some(now)) = (entries, list(old), list(live))
            && let (Some(old), Some(now)) = (key_entries(old, &entries), key_entries(now, &entries))
        {
            let merged = self.merge_list(path, &old, &now, managers);
            return FieldChoice::Decided(
                (had_value || !merged.is_empty()).then_some(merged.into()),
            );
        }
        self.merge_leaf(path, old, live, managers)
    }

    /// Returns the old or live value if `path` always takes it, regardless of its field manager.
    fn forced_value<V>(&self, path: &str, old: Option<V>, live: Option<V>) -> Option<Option<V>> {
        let is = |group: &str, kind: &str| self.id.is(group, kind);
        // A Deployment numbers its rollouts with this annotation.
        if path == "metadata.annotations[deployment.kubernetes.io/revision]" {
            return Some(live);
        }
        // Reverting a restart annotation would only restart the pods.
        let is_restart = path.ends_with("annotations[kubectl.kubernetes.io/restartedAt]")
            || path.ends_with("annotations[cattle.io/timestamp]");
        if is_restart && path.contains("template") {
            return Some(live);
        }
        // Each pod has its own token volume.
        let is_account = path.starts_with("spec.volumes[kube-api-access-")
            || path.contains(".volumeMounts[/var/run/secrets/kubernetes.io/serviceaccount]");
        if is_account && is("", "Pod") {
            return Some(live);
        }
        let is_binding = path.starts_with("metadata.annotations[pv.kubernetes.io/")
            || path.starts_with("metadata.annotations[volume.kubernetes.io/")
            || path.starts_with("metadata.annotations[volume.beta.kubernetes.io/");
        let is_live = match path {
            // A claim becomes `Lost` if it names the volume of a deleted predecessor.
            "spec.volumeName" => is("", "PersistentVolumeClaim"),
            "spec.claimRef" => is("", "PersistentVolume"),
            "spec.finalizers" => is("", "Namespace"),
            "spec.clusterIP" | "spec.clusterIPs" | "spec.healthCheckNodePort" => {
                is("", "Service") && live.is_some()
            }
            // Reverting this would rerun a finished sync.
            "operation" => is("argoproj.io", "Application"),
            "data" | "metadata.annotations[kubernetes.io/service-account.uid]" => self.is_token,
            _ => is_binding && (is("", "PersistentVolumeClaim") || is("", "PersistentVolume")),
        };
        if is_live {
            return Some(live);
        }
        // The API server allocated these, but firewalls and load balancers may refer to them.
        let is_address = path == "spec.clusterIP"
            || path == "spec.clusterIPs"
            || path.starts_with("spec.ports[") && path.ends_with("].nodePort");
        (is("", "Service") && is_address).then_some(old)
    }

    fn merge_map(
        &mut self,
        path: &str,
        old: &Map<String, Value>,
        live: &Map<String, Value>,
        managers: &PathManagers<'_>,
    ) -> Map<String, Value> {
        let mut merged = live.clone();
        let mut undecided = Vec::new();
        for name in union_of_keys(Some(old), Some(live)) {
            let (old, live) = (old.get(name), live.get(name));
            match self.choose(
                &join_field_path(path, name),
                old,
                live,
                &managers.field(name),
            ) {
                FieldChoice::Decided(value) => set_or_remove(&mut merged, name, value),
                FieldChoice::Undecided => undecided.push(name),
            }
        }
        // Defaults depend on their siblings: `RollingUpdate` has other fields than `Recreate`.
        // Defaults directly under a top-level field can be immutable, so they are kept.
        if merged != *live && path.contains('.') && !is_map(path) {
            for name in undecided {
                set_or_remove(&mut merged, name, old.get(name).cloned());
            }
        }
        merged
    }

    /// Merges a list in its old order, as `kubectl apply` does. An entry added since stays after
    /// its current predecessor.
    fn merge_list(
        &mut self,
        path: &str,
        old: &[(String, Value)],
        live: &[(String, Value)],
        managers: &PathManagers<'_>,
    ) -> Vec<Value> {
        let find = |list: &[(String, Value)], name: &str| {
            let found = list.iter().find(|(key, _)| key == name);
            found.map(|(_, value)| value.clone())
        };
        let mut merged: Vec<(&String, Value)> = Vec::new();
        for (name, value) in old {
            let now = find(live, name);
            let path = format!("{path}[{name}]");
            let value = self.merge_value(&path, Some(value), now.as_ref(), &managers.entry(value));
            merged.extend(value.map(|value| (name, value)));
        }
        let mut before = None;
        for (name, value) in live {
            if find(old, name).is_none() {
                let path = format!("{path}[{name}]");
                if let Some(value) =
                    self.merge_value(&path, None, Some(value), &managers.entry(value))
                {
                    let after = merged.iter().position(|(key, _)| Some(*key) == before);
                    merged.insert(after.map_or(0, |at| at + 1), (name, value));
                }
            }
            if merged.iter().any(|(key, _)| *key == name) {
                before = Some(name);
            }
        }
        let is_user_managed = self.is_untracked
            || self.options.revert_all
            || [&managers.old, &managers.live]
                .iter()
                .any(|writers| writers.owner() == FieldOwner::User);
        if !is_user_managed {
            merged.sort_by_key(|(name, _)| live.iter().position(|(key, _)| key == *name));
        }
        merged.into_iter().map(|(_, value)| value).collect()
    }

    fn merge_leaf(
        &mut self,
        path: &str,
        old: Option<&Value>,
        live: Option<&Value>,
        managers: &PathManagers<'_>,
    ) -> FieldChoice {
        let now = live.map_or(FieldOwner::Unmanaged, |_| managers.live.owner());
        // Removals are not tracked, so use the manager that had set the field.
        let owner = match now {
            FieldOwner::Unmanaged if old.is_some() => managers.old.owner(),
            owner => owner,
        };
        match owner {
            _ if self.options.revert_all => FieldChoice::Decided(old.cloned()),
            FieldOwner::User => FieldChoice::Decided(old.cloned()),
            FieldOwner::Controller(name) => {
                self.keep(path, live, name);
                FieldChoice::Decided(live.cloned())
            }
            FieldOwner::Unmanaged if self.is_untracked => FieldChoice::Decided(old.cloned()),
            FieldOwner::Unmanaged => FieldChoice::Undecided,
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
fn key_entries(list: Vec<Value>, entries: &ListKeys) -> Option<Vec<(String, Value)>> {
    let plain = |value: &Value| value.as_str().map_or(value.to_string(), str::to_string);
    let name_of = |entry: &Value| match entries {
        ListKeys::Values => plain(entry),
        ListKeys::Named(fields) => {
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

    fn merged(old: &Value, live: &Value, options: MergeOptions) -> FieldRevertResult {
        let fields = old["metadata"]["managedFields"].as_array().unwrap().clone();
        merge(old, &fields, live, options)
    }

    fn containers(all: Value) -> Value {
        json!({"template": {"spec": {"containers": all}}})
    }

    fn owned(entries: Value) -> Value {
        json!({"f:spec": {"f:template": {"f:spec": {"f:containers": entries}}}})
    }

    #[test]
    fn reverts_image_and_keeps_injected_fields() {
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
        let result = merged(&old, &live, MergeOptions::default());
        live["spec"] = containers(json!([
            {"name": "proxy", "image": "p"}, {"name": "web", "image": "a", "resources": {"cpu": 2}}
        ]));
        assert_eq!(result.object, live);
        let kept: Vec<_> = result.kept.iter().map(|kept| kept.field.as_str()).collect();
        let of = |name: &str| format!("spec.template.spec.containers[{name}]");
        assert_eq!(kept, [of("web") + ".resources", of("proxy")]);
        assert_eq!(result.kept[0].manager, "injector");
        let whole = MergeOptions {
            revert_all: true,
            ..MergeOptions::default()
        };
        assert_eq!(merged(&old, &live, whole).object["spec"], old["spec"]);
    }

    #[test]
    fn reverts_replicas_unless_autoscaled() {
        let manager = |name: &str| vec![wrote(name, json!({"f:spec": {"f:replicas": {}}}))];
        let old = deployment(json!({"replicas": 3}), manager("kubectl-create"));
        let replicas = |live: &Value, is_scaled: bool| {
            let options = MergeOptions {
                is_scaled,
                ..MergeOptions::default()
            };
            merged(&old, live, options).object["spec"]["replicas"].clone()
        };
        let by_person = deployment(json!({"replicas": 0}), manager("kubectl"));
        assert_eq!(replicas(&by_person, false), 3);
        assert_eq!(replicas(&by_person, true), 0);
        let by_controller = deployment(json!({"replicas": 50}), manager("kube-controller-manager"));
        assert_eq!(replicas(&by_controller, false), 50);
    }

    #[test]
    fn keeps_restart_annotation() {
        let template = |annotations: Value| json!({"template": {"metadata": annotations}});
        let restart = json!({"f:spec": {"f:template": {"f:metadata": {"f:annotations": {".": {}, "f:kubectl.kubernetes.io/restartedAt": {}, "f:note": {}}}}}});
        let old = deployment(template(json!({})), Vec::new());
        let note =
            json!({"annotations": {"kubectl.kubernetes.io/restartedAt": "now", "note": "x"}});
        let live = deployment(template(note), vec![wrote("kubectl-rollout", restart)]);
        let annotations = json!({"annotations": {"kubectl.kubernetes.io/restartedAt": "now"}});
        let result = merged(&old, &live, MergeOptions::default());
        assert_eq!(result.object["spec"], template(annotations));
    }

    #[test]
    fn keeps_status_and_controller_owned_fields() {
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
        let result = merged(&old, &live, MergeOptions::default()).object;
        assert_eq!(result["status"], "live");
        assert_eq!(result["webhooks"], live["webhooks"]);
        assert_eq!(
            result["metadata"]["labels"],
            json!({"team": "a", "by": "operator"})
        );
        assert_eq!(merged(&live, &live, MergeOptions::default()).object, live);
    }

    #[test]
    fn defaults_follow_reverted_siblings() {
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
        let result = merged(&old, &live, MergeOptions::default());
        assert_eq!(result.object["spec"], old["spec"]);
    }

    #[test]
    fn service_reverts_node_ports_and_keeps_cluster_ip() {
        let service = |address: &str, port: i32| {
            let ports = json!({"f:spec": {"f:ports": {"k:{\"port\":80,\"protocol\":\"TCP\"}": {".": {}, "f:port": {}}}}});
            json!({
                "apiVersion": "v1", "kind": "Service",
                "metadata": {"name": "web", "managedFields": [wrote("kubectl-create", ports)]},
                "spec": {"clusterIP": address, "ports": [{"port": 80, "protocol": "TCP", "nodePort": port}]},
            })
        };
        let result = merged(
            &service("a", 30080),
            &service("b", 31000),
            MergeOptions::default(),
        );
        assert_eq!(result.object["spec"], service("b", 30080)["spec"]);
    }

    #[test]
    fn recreated_pod_keeps_token_volume() {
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
        let result = merged(&pod("kube-api-access-a"), &live, MergeOptions::default());
        assert_eq!(result.object, live);
    }

    #[test]
    fn keeps_token_and_volume_binding() {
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
            assert_eq!(merged(&old, &live, MergeOptions::default()).object, live);
        }
    }
}
