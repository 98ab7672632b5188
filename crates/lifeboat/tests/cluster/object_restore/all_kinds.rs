//! Tests that every kind that Kubernetes stores can be restored after its deletion, on a real API
//! server with real controllers.

use crate::support::cluster::{OperatorCluster, cluster, get, kubectl_lifeboat};
use crate::support::node::{told, wait_until, wait_until_stable};
use crate::support::operator::Operator;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use test_support::kubernetes::binaries;
use test_support::kubernetes::examples::{UpstreamExample, upstream_examples};

const NAMESPACE: &str = "all-kinds";

/// Objects that are skipped or restored with differences, each with the reason.
const DIFFERENT: [(&str, &str); 11] = [
    (
        "certificatesigningrequests.certificates.k8s.io/csr2",
        "it asks for a certificate",
    ),
    (
        "csinodes.storage.k8s.io/csini2",
        "the kubelet of the node writes it",
    ),
    (
        "csistoragecapacities.storage.k8s.io/csc-12345-3",
        "the driver writes it",
    ),
    (
        "horizontalpodautoscalers.autoscaling/hpa2",
        "an annotation has its status",
    ),
    ("jobs.batch/job1", "it would do its work again"),
    (
        "leases.coordination.k8s.io/leasev1",
        "its holder writes it every few seconds",
    ),
    ("nodes/node1", "the kubelet writes it"),
    (
        "podcertificaterequests.certificates.k8s.io/req-2",
        "it asks for a certificate",
    ),
    ("pods/pod1", "the volume of its token gets another name"),
    (
        "storageversionmigrations.storagemigration.k8s.io/test-migration-v1",
        "it asks for work",
    ),
    (
        "volumeattachments.storage.k8s.io/va3",
        "a controller makes it for each pod",
    ),
];

/// Returns the API path of a resource, and whether it is namespaced.
fn place(cluster: &OperatorCluster, example: &UpstreamExample) -> Option<(String, bool)> {
    let root = if example.api_version.contains('/') {
        "apis"
    } else {
        "api"
    };
    let root = format!("/{root}/{}", example.api_version);
    let all = get_raw(cluster, &root)?;
    let mut all = all["resources"].as_array()?.iter();
    let one = all.find(|one| one["name"] == example.resource.as_str())?;
    Some(if one["namespaced"] == true {
        (
            format!("{root}/namespaces/{NAMESPACE}/{}", example.resource),
            true,
        )
    } else {
        (format!("{root}/{}", example.resource), false)
    })
}

fn get_raw(cluster: &OperatorCluster, path: &str) -> Option<Value> {
    // Polls read dozens of objects, so kubectl only repeats requests that fail unexpectedly.
    let request = hyper::Request::get(path).body(Vec::new()).unwrap();
    match cluster.block_on(cluster.client().request(request)) {
        Ok(object) => Some(object),
        Err(kube::Error::Api(status)) if status.code == 404 => None,
        Err(_) => serde_json::from_slice(&cluster.kubectl(&["get", "--raw", path]).stdout).ok(),
    }
}

/// Returns the object without its status and server-generated metadata.
fn meant(object: &Value) -> Value {
    let mut object = object.clone();
    object.as_object_mut().unwrap().remove("status");
    let metadata = object["metadata"].as_object_mut().unwrap();
    for own in [
        "uid",
        "resourceVersion",
        "creationTimestamp",
        "generation",
        "managedFields",
    ] {
        metadata.remove(own);
    }
    object
}

#[test]
fn every_stored_kind_is_restored_unchanged() {
    let Some(cluster) = cluster(1, None) else {
        return;
    };
    let (Some(_), Some(examples)) = (
        binaries::require_tool(binaries::STREAMS),
        upstream_examples(),
    ) else {
        return;
    };
    let _operator = Operator::start(&cluster, "a", &[]);
    wait_until("the default", || get(&cluster, &["backup", "default"]));
    let patch = r#"{"spec":{"etcd":{"schedule":"@every 3s"}}}"#;
    let _ = cluster.kubectl_ok(&["patch", "backup", "default", "--type=merge", "-p", patch]);
    let _ = cluster.kubectl_ok(&["create", "namespace", NAMESPACE]);

    let mut made: BTreeMap<String, (String, Value)> = BTreeMap::new();
    for example in &examples {
        let Some((path, is_namespaced)) = place(&cluster, example) else {
            continue;
        };
        let file = cluster.dir().join("example.json");
        std::fs::write(&file, &example.object).unwrap();
        let created = cluster.kubectl(&["create", "--raw", &path, "-f", file.to_str().unwrap()]);
        let Ok(object) = serde_json::from_slice::<Value>(&created.stdout) else {
            continue;
        };
        if object["kind"] == "Namespace" {
            continue;
        }
        let name = object["metadata"]["name"].as_str().unwrap();
        let group = example
            .api_version
            .split_once('/')
            .map_or("", |(group, _)| group);
        let dot = if group.is_empty() { "" } else { "." };
        let id = format!("{}{dot}{group}/{name}", example.resource);
        println!("{id} {is_namespaced}");
        made.insert(id, (format!("{path}/{name}"), object));
    }
    assert!(made.len() > 40, "{made:#?}");
    // Controllers update or delete some of the objects.
    wait_until_stable("the objects", std::time::Duration::from_secs(2), || {
        for (path, object) in made.values_mut() {
            *object = get_raw(&cluster, path).unwrap_or(json!(null));
        }
        let existing = made.values().filter(|(_, object)| !object.is_null());
        existing
            .map(|(_, object)| meant(object))
            .collect::<Vec<_>>()
    });
    made.retain(|id, (_, object)| {
        println!("{id}: {}", if object.is_null() { "gone" } else { "there" });
        !object.is_null()
    });
    let at = jiff::Timestamp::now().to_string();
    std::thread::sleep(std::time::Duration::from_secs(1));
    for (path, _) in made.values() {
        let _ = cluster.kubectl(&["delete", "--raw", path]);
    }
    for (path, _) in made.values() {
        wait_until(&format!("that {path} is gone"), || {
            get_raw(&cluster, path).is_none().then_some(())
        });
    }
    let command = ["put-back", "-n", NAMESPACE, "--yes", "--at", &at];
    let mut names = vec!["all"];
    println!(
        "{}",
        told(&kubectl_lifeboat(
            &cluster,
            &[&command[..], &names].concat()
        ))
    );
    names = made
        .iter()
        .filter(|(_, (path, _))| !path.contains("/namespaces/"))
        .map(|(id, _)| id.as_str())
        .collect();
    println!(
        "{}",
        told(&kubectl_lifeboat(
            &cluster,
            &[&command[..], &names].concat()
        ))
    );
    let different = DIFFERENT.iter().map(|(id, _)| (*id).to_string());
    let different: BTreeSet<_> = different.collect();
    let mut found = BTreeMap::new();
    for (id, (path, object)) in &made {
        let now = get_raw(&cluster, path);
        let now = now.as_ref().map(meant);
        if now != Some(meant(object)) {
            found.insert(
                id.clone(),
                format!("{}\n{:?}", meant(object), now.map(|now| now.to_string())),
            );
        }
    }
    let ids: BTreeSet<_> = found.keys().cloned().collect();
    assert_eq!(ids, different, "{found:#?}");
}
