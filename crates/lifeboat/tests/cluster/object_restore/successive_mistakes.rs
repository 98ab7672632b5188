//! Tests that objects can be restored after a series of deletions or a schema change.

use super::ok;
use crate::support::cluster::{OperatorCluster, get};
use serde_json::Value;

const WIDGETS: &str = r#"
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: gadgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: gadgets, singular: gadget, kind: Gadget}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, properties: {spec: {type: object, properties: {FIELD: {type: string}, size: {type: integer}}}}}}
"#;

/// Checks that each object is restored as of its own deletion, even if others were deleted earlier.
pub(crate) fn each_object_is_restored_to_its_last_state(cluster: &OperatorCluster) {
    let run = |args: &[&str]| cluster.kubectl_ok(&[&["-n", "many"], args].concat());
    let map = |name: &str, value: &str| {
        let value = format!("--from-literal=v={value}");
        run(&["create", "configmap", name, &value]);
    };
    cluster.apply("{apiVersion: v1, kind: Namespace, metadata: {name: many}}");
    map("a", "1");
    map("b", "1");
    run(&["delete", "configmap", "a"]);
    run(&["patch", "configmap", "b", "-p", r#"{"data":{"v":"2"}}"#]);
    map("c", "1");
    map("a", "3");
    run(&["delete", "configmap", "b", "a", "c"]);
    let done = ok(cluster, &["put-back", "configmaps", "-n", "many", "--yes"]);
    for (name, value) in [("a", "3"), ("b", "2"), ("c", "1")] {
        let map = get(cluster, &["-n", "many", "configmap", name]);
        let found = map.unwrap_or_else(|| panic!("{name}: {done}"))["data"]["v"].clone();
        assert_eq!(found, Value::from(value), "{name}: {done}");
    }
}

/// Checks that the plan names a field that the API server would silently drop.
pub(crate) fn dropped_field_is_reported(cluster: &OperatorCluster) {
    let gadget = "{apiVersion: example.com/v1, kind: Gadget, metadata: {name: one, namespace: many}, spec: {mode: fast, size: 1}}";
    cluster.apply(&WIDGETS.replace("FIELD", "mode"));
    crate::support::node::wait_until("gadgets", || {
        get(cluster, &["-n", "many", "gadgets"]).map(|_| ())
    });
    cluster.apply(gadget);
    let _ = cluster.kubectl_ok(&["-n", "many", "delete", "gadget", "one"]);
    cluster.apply(&WIDGETS.replace("FIELD", "speed"));
    let plan = crate::support::node::wait_until("the new schema", || {
        let plan = ok(cluster, &["put-back", "gadget/one", "-n", "many"]);
        plan.contains("will be dropped").then_some(plan)
    });
    assert!(plan.contains("will be dropped: spec.mode"), "{plan}");
}
