//! Tests that every object decoded from a backup matches what a real API server serves.

use crate::simulator::options;
use crate::support::node::{lifeboat, text, told};
use kube::api::{ListParams, PostParams};
use kube::core::Request;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use test_support::etcd_binaries::require_default;
use test_support::kubernetes::binaries;
use test_support::kubernetes::cluster::TestCluster;
use test_support::kubernetes::examples::{UpstreamExample, upstream_examples};

/// Lists `path`, or creates `body` there. Returns `None` if the API server refuses.
fn ask(cluster: &TestCluster, path: &str, body: Option<Vec<u8>>) -> Option<Value> {
    let request = Request::new(path);
    let request = match body {
        Some(body) => request.create(&PostParams::default(), body).unwrap(),
        None => request.list(&ListParams::default()).unwrap(),
    };
    let answer = cluster.block_on(cluster.client().request_text(request));
    serde_json::from_str(&answer.ok()?).ok()
}

/// Returns the path of an API version, such as `/apis/apps/v1`.
fn root_of(api_version: &str) -> String {
    let root = if api_version.contains('/') {
        "apis"
    } else {
        "api"
    };
    format!("/{root}/{api_version}")
}

/// Maps each listable kind of an API version to its plural and whether it is namespaced.
fn resources(cluster: &TestCluster, api_version: &str) -> BTreeMap<String, (String, bool)> {
    let all = ask(cluster, &root_of(api_version), None).unwrap_or_default();
    let all = all["resources"].as_array().cloned().unwrap_or_default();
    let listed = all.iter().filter_map(|one| {
        let verbs = one["verbs"].as_array()?;
        let name = one["name"].as_str()?;
        (verbs.contains(&json!("list")) && !name.contains('/')).then(|| {
            let kind = one["kind"].as_str().unwrap().to_string();
            (kind, (name.to_string(), one["namespaced"] == true))
        })
    });
    listed.collect()
}

/// Checks that an API server on the restored data lists what the drill has decoded.
fn assert_passes_drill(snapshot: &std::path::Path) {
    let (etcd, server) = (
        require_default().unwrap().etcd,
        binaries::require().unwrap().program("kube-apiserver"),
    );
    let output = lifeboat(&[
        "drill",
        text(snapshot),
        "-ojson",
        "--etcd",
        text(&etcd),
        "--api-server",
        text(&server),
    ]);
    println!("{}", told(&output));
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let steps = report["steps"].as_array().unwrap();
    assert!(steps.iter().all(|step| step["result"] == "passed"));
    let listed: u64 = steps[7]["detail"]
        .as_str()
        .unwrap()
        .split(' ')
        .nth(1)
        .unwrap()
        .parse()
        .unwrap();
    // Range allocations and the API server's own leases are stored, but not served.
    let unlisted = report["objects"]["total"].as_u64().unwrap() - listed;
    assert!(unlisted <= 4, "{unlisted}");
}

#[test]
fn every_object_in_a_backup_reads_as_kubectl_shows_it() {
    let Some(options) = options(1) else {
        return;
    };
    let Some(examples) = upstream_examples() else {
        return;
    };
    let cluster = TestCluster::start(&options);
    let _ = cluster.kubectl_ok(&["create", "namespace", "shop"]);
    let mut created = 0;
    for UpstreamExample {
        api_version,
        resource,
        object: example,
    } in examples
    {
        let all = resources(&cluster, &api_version);
        let namespace = match all.values().find(|(name, _)| *name == resource) {
            Some((_, true)) => "/namespaces/shop",
            Some((_, false)) => "",
            None => continue,
        };
        let path = format!("{}{namespace}/{resource}", root_of(&api_version));
        created += u32::from(ask(&cluster, &path, Some(example)).is_some());
    }
    assert!(created > 40, "{created}");
    let snapshot = cluster.member("node-1").snapshot("objects.db", &[]);
    assert_passes_drill(&snapshot);
    let shown = lifeboat(&[
        "get",
        "all",
        "-A",
        "-o",
        "json",
        "--from",
        snapshot.to_str().unwrap(),
    ]);
    let shown: Value =
        serde_json::from_slice(&shown.stdout).unwrap_or_else(|_| panic!("{}", told(&shown)));
    let shown = shown["items"].as_array().unwrap();
    assert!(shown.len() > 200, "{}", shown.len());
    let mut versions = BTreeMap::new();
    let mut served: BTreeMap<(String, String), Vec<Value>> = BTreeMap::new();
    let (mut same, mut differences) = (0, BTreeMap::<String, String>::new());
    for object in shown {
        let [api_version, kind] =
            ["apiVersion", "kind"].map(|field| object[field].as_str().unwrap().to_string());
        let known = versions
            .entry(api_version.clone())
            .or_insert_with(|| resources(&cluster, &api_version));
        let Some((plural, _)) = known.get(&kind) else {
            // Some objects, such as IP range allocations, are stored but not served.
            continue;
        };
        let items = served
            .entry((api_version.clone(), kind.clone()))
            .or_insert_with(|| {
                let path = format!("{}/{plural}", root_of(&api_version));
                let list = ask(&cluster, &path, None).unwrap();
                list["items"].as_array().cloned().unwrap_or_default()
            });
        let is_same_state = |live: &&mut Value| {
            ["name", "namespace", "resourceVersion"]
                .iter()
                .all(|field| live["metadata"][field] == object["metadata"][field])
        };
        // Controllers have changed some since.
        let Some(live) = items.iter_mut().find(is_same_state) else {
            continue;
        };
        live["apiVersion"] = object["apiVersion"].clone();
        live["kind"] = object["kind"].clone();
        // The API server adds this default when it reads a claim.
        if live["status"] == json!({"phase": "Pending"}) && object["status"] == json!({}) {
            live["status"] = json!({});
        }
        if live == object {
            same += 1
        } else {
            differences.insert(
                format!("{api_version} {kind}"),
                format!("ours {object}\nlive {live}"),
            );
        }
    }
    assert!(same > 200, "{same}");
    let differences: Vec<_> = differences
        .iter()
        .map(|(kind, both)| format!("{kind}\n{both}\n"))
        .collect();
    assert!(
        differences.is_empty(),
        "{same} are the same\n{}",
        differences.concat()
    );
}
