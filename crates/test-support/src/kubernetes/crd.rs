//! Builds minimal third-party CRDs for tests.

use serde_json::{Value, json};

/// A schema that keeps all fields.
#[must_use]
pub fn any_fields() -> Value {
    json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})
}

/// Returns the `SecurityContextConstraints` CRD, the only OpenShift API in MicroShift.
#[must_use]
pub fn constraints() -> Value {
    let kind = "SecurityContextConstraints";
    crd("security.openshift.io/v1", kind, any_fields())
}

/// Returns a cluster-scoped CRD. `api_version` is `GROUP/VERSION`.
#[must_use]
pub fn crd(api_version: &str, kind: &str, schema: Value) -> Value {
    let (group, version) = api_version.split_once('/').unwrap_or((api_version, "v1"));
    let singular = kind.to_lowercase();
    let plural = format!("{}s", singular.trim_end_matches('s'));
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.{group}")},
        "spec": {
            "group": group,
            "scope": "Cluster",
            "names": {
                "kind": kind,
                "listKind": format!("{kind}List"),
                "plural": plural,
                "singular": singular,
            },
            "versions": [{
                "name": version,
                "served": true,
                "storage": true,
                "subresources": {"status": {}},
                "schema": {"openAPIV3Schema": schema},
            }],
        },
    })
}
