//! Tests that the CRDs stay compatible with those of every released version.

use cluster_api::api_group::ApiGroup;
use cluster_api::resources::crds;
use serde_json::Value;
use std::collections::BTreeSet;

/// The CRDs of each released version.
const BEFORE: [(&str, &str); 1] = [("0.1.0", include_str!("crds/version-0.1.0.json"))];

#[test]
fn current_version_has_recorded_crds() {
    assert!(
        BEFORE
            .iter()
            .any(|(version, _)| *version == env!("CARGO_PKG_VERSION"))
    );
}

#[test]
fn crds_are_backward_compatible() {
    // The recorded CRDs are in OpenShift's groups. Ours must have the same fields, so that objects
    // can move between the groups.
    let both =
        [ApiGroup::OpenShift, ApiGroup::Lifeboat].map(|group| BEFORE.map(|old| (group, old)));
    for (group, (version, text)) in both.into_iter().flatten() {
        let now = serde_json::to_value(crds(group)).unwrap();
        let before: Vec<Value> = serde_json::from_str(text).unwrap();
        for (before, now) in before.iter().zip(now.as_array().unwrap()) {
            let name = now["metadata"]["name"].as_str().unwrap();
            for part in ["names", "scope"] {
                assert_eq!(before["spec"][part], now["spec"][part], "{version} {name}");
            }
            let group = match group {
                ApiGroup::OpenShift => before["spec"]["group"].as_str(),
                ApiGroup::Lifeboat => Some("lifeboat.etcd.io"),
            };
            assert_eq!(now["spec"]["group"].as_str(), group, "{version} {name}");
            let schema =
                |crd: &Value| crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"].clone();
            let mut broken = Vec::new();
            compare(name, &schema(before), &schema(now), &mut broken);
            assert_eq!(broken, Vec::<String>::new(), "{version}");
        }
    }
}

/// Collects the ways in which schema `now` would reject or drop what `before` accepted.
fn compare(path: &str, before: &Value, now: &Value, broken: &mut Vec<String>) {
    if before["type"] != now["type"] {
        broken.push(format!("{path}: {} became {}", before["type"], now["type"]));
    }
    let words = |schema: &Value, part: &str| -> Option<BTreeSet<String>> {
        let words = schema[part].as_array()?;
        Some(words.iter().map(Value::to_string).collect())
    };
    let required = |schema: &Value| words(schema, "required").unwrap_or_default();
    if !required(now).is_subset(&required(before)) {
        broken.push(format!("{path}: more is required"));
    }
    // An enum may not grow either: a server of this version may run against the older CRD.
    if words(before, "enum") != words(now, "enum") {
        broken.push(format!("{path}: other values"));
    }
    for (limit, tighter) in [
        ("minimum", f64::gt as fn(&f64, &f64) -> bool),
        ("minLength", f64::gt),
        ("maxLength", f64::lt),
        ("maxItems", f64::lt),
    ] {
        let is_tighter = match (before[limit].as_f64(), now[limit].as_f64()) {
            (Some(before), Some(now)) => tighter(&now, &before),
            (None, Some(_)) => true,
            (_, None) => false,
        };
        if is_tighter {
            broken.push(format!("{path}: {limit} became tighter"));
        }
    }
    for (name, before) in before["properties"].as_object().into_iter().flatten() {
        let path = format!("{path}.{name}");
        match now["properties"].get(name) {
            Some(now) => compare(&path, before, now, broken),
            None => broken.push(format!("{path}: is gone")),
        }
    }
    if before["items"].is_object() {
        compare(
            &format!("{path}[]"),
            &before["items"],
            &now["items"],
            broken,
        );
    }
}

#[test]
fn compare_detects_breaking_changes() {
    let before = serde_json::json!({"type": "object", "properties": {"a": {"type": "string", "enum": ["x"]}, "b": {"type": "integer", "minimum": 1}}});
    for (change, told) in [
        (
            ("/properties/a/enum", serde_json::json!(["x", "y"])),
            ".a: other values",
        ),
        (
            ("/properties/b/type", "string".into()),
            ".b: \"integer\" became \"string\"",
        ),
        (
            ("/properties/b/minimum", 2.into()),
            ".b: minimum became tighter",
        ),
        (
            (
                "/properties",
                serde_json::json!({"a": {"type": "string", "enum": ["x"]}}),
            ),
            ".b: is gone",
        ),
        (
            ("/required", serde_json::json!(["a"])),
            ": more is required",
        ),
    ] {
        let mut now = before.clone();
        now["required"] = serde_json::json!([]);
        *now.pointer_mut(change.0).unwrap() = change.1;
        let mut broken = Vec::new();
        compare("", &before, &now, &mut broken);
        assert_eq!(broken, [told]);
    }
}
