//! Converts CRDs from their storage version, `apiextensions.k8s.io/v1beta1`, to the served `v1`
//! (kubernetes/apiextensions-apiserver: `pkg/apis/apiextensions/v1/conversion.go`).

use serde_json::{Map, Value, json};

/// Fields that are top-level in `v1beta1` and per-version in `v1`, by their names in each.
const PER_VERSION_FIELDS: [(&str, &str); 4] = [
    ("validation", "schema"),
    ("subresources", "subresources"),
    ("additionalPrinterColumns", "additionalPrinterColumns"),
    ("selectableFields", "selectableFields"),
];

/// Converts a `v1beta1` CRD to `v1`. Leaves any other object unchanged.
pub(super) fn convert(object: &mut Value) {
    let has_value =
        |field: &str, text: &str| object.get(field).and_then(Value::as_str) == Some(text);
    if !has_value("apiVersion", "apiextensions.k8s.io/v1beta1")
        || !has_value("kind", "CustomResourceDefinition")
    {
        return;
    }
    if let Some(version) = object.get_mut("apiVersion") {
        *version = "apiextensions.k8s.io/v1".into();
    }
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else {
        return;
    };
    let first = spec.remove("version");
    let shared: Vec<_> = PER_VERSION_FIELDS
        .iter()
        .filter_map(|(old, new)| Some((*new, spec.remove(*old)?)))
        .collect();
    if !spec.contains_key("versions")
        && let Some(name) = first
    {
        let only = json!([{"name": name, "served": true, "storage": true}]);
        spec.insert("versions".into(), only);
    }
    let versions = spec.get_mut("versions").and_then(Value::as_array_mut);
    for version in versions.into_iter().flatten() {
        let Some(version) = version.as_object_mut() else {
            continue;
        };
        for (name, value) in &shared {
            version.entry(*name).or_insert_with(|| value.clone());
        }
        let columns = version.get_mut("additionalPrinterColumns");
        for column in columns.and_then(Value::as_array_mut).into_iter().flatten() {
            if let Some(column) = column.as_object_mut()
                && let Some(path) = column.remove("JSONPath")
            {
                column.insert("jsonPath".into(), path);
            }
        }
    }
    if let Some(conversion) = spec.get_mut("conversion").and_then(Value::as_object_mut) {
        let mut webhook = Map::new();
        for (old, new) in [
            ("webhookClientConfig", "clientConfig"),
            ("conversionReviewVersions", "conversionReviewVersions"),
        ] {
            if let Some(value) = conversion.remove(old) {
                webhook.insert(new.into(), value);
            }
        }
        if webhook.contains_key("clientConfig") {
            conversion.insert("webhook".into(), webhook.into());
        }
    }
    // `v1` omits the default value.
    if spec.get("preserveUnknownFields") == Some(&Value::Bool(false)) {
        spec.remove("preserveUnknownFields");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_v1beta1_crd_to_v1() {
        let mut crd = json!({
            "apiVersion": "apiextensions.k8s.io/v1beta1", "kind": "CustomResourceDefinition",
            "spec": {
                "version": "v1", "preserveUnknownFields": false,
                "versions": [{"name": "v1", "served": true, "storage": true}],
                "validation": {"openAPIV3Schema": {"type": "object"}},
                "additionalPrinterColumns": [{"name": "Age", "type": "date", "JSONPath": ".metadata.creationTimestamp"}],
                "conversion": {"strategy": "Webhook", "webhookClientConfig": {"url": "u"}, "conversionReviewVersions": ["v1"]},
            },
        });
        convert(&mut crd);
        let expected = json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "spec": {
                "versions": [{
                    "name": "v1", "served": true, "storage": true,
                    "schema": {"openAPIV3Schema": {"type": "object"}},
                    "additionalPrinterColumns": [{"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"}],
                }],
                "conversion": {"strategy": "Webhook", "webhook": {"clientConfig": {"url": "u"}, "conversionReviewVersions": ["v1"]}},
            },
        });
        assert_eq!(crd, expected);
        let mut other = json!({"apiVersion": "v1", "kind": "ConfigMap", "spec": {"version": 1}});
        let before = other.clone();
        convert(&mut other);
        assert_eq!(other, before);
    }
}
