//! Collects the objects, alerts and CRD fields in the output of `manifests`.

use super::command_line::command;
use crate::support::node::told;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;

pub(super) fn manifests(flags: &str) -> String {
    let output = command(&format!("manifests {flags}")).output().unwrap();
    assert!(output.status.success(), "{}", told(&output));
    String::from_utf8(output.stdout).unwrap()
}

pub(super) fn observe() -> Value {
    let with = |flags: &str| manifests(&format!("--image registry.example/a:1 {flags}"));
    // The alerts for servers outside of a cluster are a file of the release.
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/prometheus/alerts.yaml");
    let monitoring = with("--monitoring");
    let mut found = json!({
        "alerts": {
            "node": alerts(&std::fs::read_to_string(file).unwrap()),
            "cluster": alerts(&monitoring),
        },
        "objects": names(&monitoring),
        "crds": crds(&objects(&with("--crds"))),
    });
    for flags in [
        "--crds",
        "--openshift",
        "--crds --openshift",
        "--crds --microshift",
    ] {
        found["objects_by_flags"][flags] = json!(names(&with(flags)));
    }
    found
}

fn alerts(yaml: &str) -> BTreeSet<&str> {
    let names = yaml.lines().filter_map(|line| line.split_once("alert: "));
    names.map(|(_, name)| name).collect()
}

fn objects(yaml: &str) -> Vec<Value> {
    let documents = yaml.split("---\n").filter(|text| !text.trim().is_empty());
    documents
        .map(|text| serde_saphyr::from_str(text).unwrap())
        .collect()
}

/// Returns the object names. After an upgrade, a renamed object would remain beside the new one.
fn names(yaml: &str) -> BTreeSet<String> {
    let name = |object: &Value| {
        let metadata = &object["metadata"];
        let parts = [&object["kind"], &metadata["namespace"], &metadata["name"]];
        let parts: Vec<_> = parts.into_iter().filter_map(Value::as_str).collect();
        parts.join("/")
    };
    objects(yaml).iter().map(name).collect()
}

/// Returns the properties that clients rely on in each served version of the CRDs in `objects`.
pub(super) fn crds(objects: &[Value]) -> Value {
    let mut found = json!({});
    for crd in objects
        .iter()
        .filter(|object| object["kind"] == "CustomResourceDefinition")
    {
        let spec = &crd["spec"];
        for version in items(&spec["versions"]).filter(|version| version["served"] == true) {
            let mut facts = BTreeSet::new();
            facts.insert(format!("(kind) {}", text(&spec["names"]["kind"])));
            facts.insert(format!("(scope) {}", text(&spec["scope"])));
            let short_names = items(&spec["names"]["shortNames"]);
            facts.extend(short_names.map(|name| format!("(short name) {}", text(name))));
            add_fields(&version["schema"]["openAPIV3Schema"], "", &mut facts);
            let name = format!(
                "{}/{}",
                text(&crd["metadata"]["name"]),
                text(&version["name"])
            );
            found[name] = json!(facts);
        }
    }
    found
}

fn add_fields(schema: &Value, at: &str, facts: &mut BTreeSet<String>) {
    facts.extend(items(&schema["enum"]).map(|value| format!("{at} = {value}")));
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        let at = format!("{at}.{name}");
        facts.insert(format!("{at}: {}", text(&field["type"])));
        // A field that becomes required would invalidate existing manifests.
        if at.starts_with(".spec") && !items(&schema["required"]).any(|field| field == name) {
            facts.insert(format!("{at} is optional"));
        }
        add_fields(field, &at, facts);
    }
    for (key, suffix) in [("items", "[]"), ("additionalProperties", ".*")] {
        if schema[key].is_object() {
            facts.insert(format!("{at}{suffix}: {}", text(&schema[key]["type"])));
            add_fields(&schema[key], &format!("{at}{suffix}"), facts);
        }
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or("any")
}
