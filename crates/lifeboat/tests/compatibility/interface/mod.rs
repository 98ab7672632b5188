//! Records the interface of a release in `released/interface.json`, and checks a binary against it.
//!
//! The interface is a tree of objects whose leaves are sorted lists of strings. A binary keeps it if
//! it has at least every string. The binary is this build, or `LIFEBOAT_TEST_OTHER_PROGRAM`.

mod command_line;
mod in_cluster;
mod manifests;

use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

fn path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/interface.json")
}

fn released() -> Value {
    serde_json::from_slice(&std::fs::read(path()).unwrap()).unwrap()
}

fn strings(list: &Value) -> BTreeSet<&str> {
    let items = list.as_array().into_iter().flatten();
    items.map(|text| text.as_str().unwrap()).collect()
}

/// Adds everything in `new` to `all`. Nothing is ever removed.
fn merge(all: &mut Value, new: &Value) {
    match new.as_object() {
        Some(fields) => fields
            .iter()
            .for_each(|(name, new)| merge(&mut all[name], new)),
        None => {
            let union = json!(&strings(all) | &strings(new));
            *all = union;
        }
    }
}

fn missing(released: &Value, found: &Value, at: &str) -> Vec<String> {
    let Some(fields) = released.as_object() else {
        let gone = &strings(released) - &strings(found);
        return gone.iter().map(|item| format!("{at}: {item}")).collect();
    };
    let below =
        |(name, value): (&String, _)| missing(value, &found[name], &format!("{at} / {name}"));
    fields.iter().flat_map(below).collect()
}

fn assert_nothing_is_missing(missing: &[String]) {
    let list = missing.join("\n");
    assert!(missing.is_empty(), "released, but missing now:\n{list}");
}

/// Checks every section that was observed.
fn assert_is_kept(found: &Value) {
    let released = released();
    let mut all = Vec::new();
    for (section, found) in found.as_object().unwrap() {
        assert!(!released[section].is_null(), "{section} is not recorded");
        all.extend(missing(&released[section], found, section));
    }
    assert_nothing_is_missing(&all);
}

#[test]
fn released_commands_flags_and_values_are_accepted() {
    assert_nothing_is_missing(&command_line::rejected(&released()));
}

#[test]
fn released_objects_alerts_and_crd_fields_are_in_the_manifests() {
    assert_is_kept(&manifests::observe());
}

#[test]
fn released_json_fields_metrics_and_legacy_crds_are_there_in_a_cluster() {
    if let Some(found) = in_cluster::observe() {
        assert_is_kept(&found);
    }
}

/// Without the variable it does nothing, so that running all ignored tests records nothing.
#[test]
#[ignore = "updates released/interface.json; see CONTRIBUTING.md for when to run it"]
fn record() {
    if std::env::var_os("LIFEBOAT_RECORD_RELEASE").is_none() {
        return;
    }
    let mut all = released();
    merge(&mut all, &command_line::observe());
    merge(&mut all, &manifests::observe());
    merge(
        &mut all,
        &in_cluster::observe().expect("root, etcd and Kubernetes"),
    );
    all.sort_all_objects();
    std::fs::write(path(), format!("{all:#}\n")).unwrap();
}
