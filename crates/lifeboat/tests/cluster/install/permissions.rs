//! Tests that every permission that the manifests grant is used.
//!
//! The other cluster tests record their API requests, and `cargo xtask test --full` runs this audit
//! after them.

use crate::support::node::{lifeboat, told};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;
use test_support::requirement;

/// Permissions that are granted but do not appear as requests, each with the reason.
const NOT_ASKED: [(&str, &str); 17] = [
    // Server-side apply of a new object is a patch request, but also requires `create`.
    ("etcd-lifeboat-agent", "create lifeboat.etcd.io/nodebackups"),
    ("etcd-lifeboat-operator", "create /configmaps"),
    ("etcd-lifeboat-operator", "create apps/daemonsets"),
    ("etcd-lifeboat-operator", "create apps/statefulsets"),
    ("etcd-lifeboat-operator", "create batch/cronjobs"),
    // OpenShift's OwnerReferencesPermissionEnforcement checks these when an owner is set.
    (
        "etcd-lifeboat-operator",
        "update config.openshift.io/backups/finalizers",
    ),
    (
        "etcd-lifeboat-operator",
        "update operator.openshift.io/etcdbackups/finalizers",
    ),
    (
        "etcd-lifeboat-operator",
        "update lifeboat.etcd.io/backups/finalizers",
    ),
    (
        "etcd-lifeboat-operator",
        "update lifeboat.etcd.io/etcdbackups/finalizers",
    ),
    ("etcd-lifeboat-operator", "delete apps/daemonsets"),
    ("etcd-lifeboat-operator", "delete batch/cronjobs"),
    ("etcd-lifeboat-operator", "delete batch/jobs"),
    // Used only after a node has been gone for a day.
    (
        "etcd-lifeboat-operator",
        "delete lifeboat.etcd.io/nodebackups",
    ),
    // Used only when an event repeats within six minutes.
    ("etcd-lifeboat-operator", "patch events.k8s.io/events"),
    ("etcd-lifeboat-agent", "patch events.k8s.io/events"),
    // Used only to delete a request that was skipped.
    (
        "etcd-lifeboat-request",
        "delete operator.openshift.io/etcdbackups",
    ),
    (
        "etcd-lifeboat-request",
        "delete lifeboat.etcd.io/etcdbackups",
    ),
];

fn granted() -> BTreeSet<(String, String)> {
    let flags = ["--image", "image", "--openshift", "--monitoring"];
    let manifests = told(&lifeboat(&[&["manifests"][..], &flags].concat()));
    let objects = manifests.split("---\n").filter(|object| !object.is_empty());
    let objects: Vec<Value> = objects
        .map(|object| serde_saphyr::from_str(object).unwrap())
        .collect();
    let words = |list: &Value| -> Vec<String> {
        let words = list.as_array().into_iter().flatten();
        words
            .map(|word| word.as_str().unwrap().to_string())
            .collect()
    };
    let mut granted = BTreeSet::new();
    for binding in &objects {
        let bound = &binding["roleRef"];
        let role = objects.iter().find(|role| {
            role["kind"] == bound["kind"]
                && role["metadata"]["name"] == bound["name"]
                && role["metadata"]["namespace"] == binding["metadata"]["namespace"]
        });
        let Some(role) = role.filter(|_| bound.is_object()) else {
            continue;
        };
        for account in binding["subjects"].as_array().unwrap() {
            let account = account["name"].as_str().unwrap();
            // The metrics path is a non-resource URL, which another test covers.
            for rule in role["rules"].as_array().unwrap() {
                for group in words(&rule["apiGroups"]) {
                    for resource in words(&rule["resources"]) {
                        for verb in words(&rule["verbs"]) {
                            granted.insert((account.into(), format!("{verb} {group}/{resource}")));
                        }
                    }
                }
            }
        }
    }
    granted
}

#[test]
#[ignore = "reads the requests that the other cluster tests record"]
fn every_granted_permission_is_used() {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("asked");
    let files: Vec<_> = std::fs::read_dir(&dir)
        .into_iter()
        .flatten()
        .flatten()
        .collect();
    if files.is_empty() {
        requirement::skip("no test of the operator has run here");
        return;
    }
    let mut used = BTreeSet::new();
    for file in files {
        let text = std::fs::read_to_string(file.path()).unwrap();
        // Some clusters recorded no requests.
        let lines = text.lines().filter(|line| !line.is_empty());
        used.extend(lines.map(|line| {
            let (account, asked) = line.split_once(' ').unwrap();
            (account.to_string(), asked.to_string())
        }));
    }
    let granted = granted();
    let not_asked: BTreeSet<_> = NOT_ASKED
        .iter()
        .map(|(account, asked)| ((*account).to_string(), (*asked).to_string()))
        .collect();
    let unused: Vec<_> = granted
        .difference(&used)
        .filter(|right| !not_asked.contains(right))
        .collect();
    assert!(unused.is_empty(), "granted, and not used: {unused:#?}");
    let unknown: Vec<_> = not_asked.difference(&granted).collect();
    assert!(unknown.is_empty(), "excused, and not granted: {unknown:#?}");
}
