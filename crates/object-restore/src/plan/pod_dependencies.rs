//! Finds the objects that a workload's pods need in order to start.

use super::json_fields::{array_items, str_at};
use super::object_id::ObjectId;
use serde_json::Value;
use std::collections::BTreeSet;

/// Returns the ConfigMaps, Secrets and ServiceAccount that a workload's pods require.
#[must_use]
pub fn required_objects(workload: &Value) -> BTreeSet<ObjectId> {
    let Some(pod) = pod_spec(workload) else {
        return BTreeSet::new();
    };
    let namespace = ObjectId::from_object(workload).namespace;
    let mut required = BTreeSet::new();
    let mut add = |kind: &str, name: &str| {
        // Controllers create these in every namespace.
        let is_automatic = ["kube-root-ca.crt", "openshift-service-ca.crt"].contains(&name);
        if !name.is_empty() && !is_automatic {
            required.insert(ObjectId::core(kind, &namespace, name));
        }
    };
    add("ServiceAccount", str_at(pod, "/serviceAccountName"));
    // `pointer` locates the reference, and `field` the name within it.
    let mut refer = |parent: &Value, pointer: &str, field: &str, kind: &str| {
        let is_needed = |value: &&Value| value.get("optional") != Some(&Value::Bool(true));
        if let Some(reference) = parent.pointer(pointer).filter(is_needed) {
            add(kind, str_at(reference, field));
        }
    };
    for volume in array_items(pod, "/volumes") {
        refer(volume, "/configMap", "/name", "ConfigMap");
        refer(volume, "/secret", "/secretName", "Secret");
        for source in array_items(volume, "/projected/sources") {
            refer(source, "/configMap", "/name", "ConfigMap");
            refer(source, "/secret", "/name", "Secret");
        }
    }
    for container in array_items(pod, "/initContainers").chain(array_items(pod, "/containers")) {
        for source in array_items(container, "/envFrom") {
            refer(source, "/configMapRef", "/name", "ConfigMap");
            refer(source, "/secretRef", "/name", "Secret");
        }
        for variable in array_items(container, "/env") {
            refer(variable, "/valueFrom/configMapKeyRef", "/name", "ConfigMap");
            refer(variable, "/valueFrom/secretKeyRef", "/name", "Secret");
        }
    }
    required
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

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn finds_non_optional_references() {
        let pod = json!({
            "serviceAccountName": "web",
            "volumes": [
                {"name": "a", "configMap": {"name": "files"}},
                {"name": "b", "secret": {"secretName": "keys", "optional": true}},
                {"name": "c", "projected": {"sources": [{"secret": {"name": "token"}}]}},
            ],
            "initContainers": [{"envFrom": [{"configMapRef": {"name": "first"}}]}],
            "containers": [{"env": [{"name": "P", "valueFrom": {"secretKeyRef": {"name": "db", "key": "p"}}}, {"name": "Q", "value": "1"}]}],
        });
        let workload = json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "namespace": "shop"},
            "spec": {"template": {"spec": pod}},
        });
        let required: Vec<_> = required_objects(&workload)
            .iter()
            .map(ObjectId::to_string)
            .collect();
        let expected = [
            "configmap/files",
            "configmap/first",
            "secret/db",
            "secret/token",
            "serviceaccount/web",
        ];
        assert_eq!(required, expected);
        assert!(required_objects(&json!({"kind": "ConfigMap"})).is_empty());
    }
}
