//! Finds the objects that a workload's pods need in order to start.

use super::kinds::pod_spec;
use crate::plan::object_id::{Id, text};
use serde_json::Value;
use std::collections::BTreeSet;

fn all<'v>(object: &'v Value, list: &str) -> impl Iterator<Item = &'v Value> {
    object
        .pointer(list)
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
}

/// Returns the ConfigMaps, Secrets and ServiceAccount that a workload's pods require.
#[must_use]
pub fn needs(workload: &Value) -> BTreeSet<Id> {
    let Some(pod) = pod_spec(workload) else {
        return BTreeSet::new();
    };
    let namespace = Id::of(workload).namespace;
    let mut found = BTreeSet::new();
    let mut add = |kind: &str, name: &str| {
        // Controllers create these in every namespace.
        let is_given = ["kube-root-ca.crt", "openshift-service-ca.crt"].contains(&name);
        if !name.is_empty() && !is_given {
            found.insert(Id {
                group: String::new(),
                kind: kind.into(),
                namespace: namespace.clone(),
                name: name.into(),
            });
        }
    };
    add("ServiceAccount", text(pod, "/serviceAccountName"));
    // Each entry is a pointer to the reference, its name field, and its kind.
    let mut refer = |holder: &Value, places: &[(&str, &str, &str)]| {
        for (place, field, kind) in places {
            let reference = holder.pointer(place);
            let is_needed = |one: &&Value| one.get("optional") != Some(&Value::Bool(true));
            if let Some(reference) = reference.filter(is_needed) {
                add(kind, text(reference, field));
            }
        }
    };
    for volume in all(pod, "/volumes") {
        refer(
            volume,
            &[
                ("/configMap", "/name", "ConfigMap"),
                ("/secret", "/secretName", "Secret"),
            ],
        );
        for source in all(volume, "/projected/sources") {
            refer(
                source,
                &[
                    ("/configMap", "/name", "ConfigMap"),
                    ("/secret", "/name", "Secret"),
                ],
            );
        }
    }
    for container in all(pod, "/initContainers").chain(all(pod, "/containers")) {
        for source in all(container, "/envFrom") {
            refer(
                source,
                &[
                    ("/configMapRef", "/name", "ConfigMap"),
                    ("/secretRef", "/name", "Secret"),
                ],
            );
        }
        for variable in all(container, "/env") {
            refer(
                variable,
                &[
                    ("/valueFrom/configMapKeyRef", "/name", "ConfigMap"),
                    ("/valueFrom/secretKeyRef", "/name", "Secret"),
                ],
            );
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_workload_needs_what_its_pods_name_unless_it_is_optional() {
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
        let found: Vec<_> = needs(&workload).iter().map(Id::to_string).collect();
        let expected = [
            "configmap/files",
            "configmap/first",
            "secret/db",
            "secret/token",
            "serviceaccount/web",
        ];
        assert_eq!(found, expected);
        assert!(needs(&json!({"kind": "ConfigMap"})).is_empty());
    }
}
