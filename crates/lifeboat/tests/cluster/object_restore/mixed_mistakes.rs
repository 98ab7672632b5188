//! Tests that restoring after different deletions in several namespaces loses or duplicates no
//! volume, stops no pod and reruns no Job.

use crate::support::cluster::{OperatorCluster, cluster, get, kubectl_lifeboat};
use crate::support::node::{told, wait_until};
use crate::support::operator::Operator;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use test_support::kubernetes::binaries;
use test_support::kubernetes::image::HOST_IMAGE;

const NAMESPACES: usize = 6;

const APP: &str = r#"
apiVersion: v1
kind: Namespace
metadata: {name: NAME}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: NAME}
spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], persistentVolumeReclaimPolicy: Retain, storageClassName: "", csi: {driver: csi.example, volumeHandle: disk-NAME}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, namespace: NAME}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, storageClassName: "", volumeName: NAME}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: web, namespace: NAME}
data: {color: blue}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: NAME}
spec:
  replicas: 1
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: "IMAGE", command: [sleep, inf]}]}
---
apiVersion: batch/v1
kind: Job
metadata: {name: migrate, namespace: NAME}
spec: {template: {spec: {restartPolicy: Never, containers: [{name: a, image: "IMAGE", command: ["true"]}]}}}
"#;

/// Accidental deletions, one for each namespace.
const MISTAKES: [&[&str]; 6] = [
    &["delete", "namespace", "NAME"],
    &["delete", "-n", "NAME", "configmap", "web"],
    &["delete", "-n", "NAME", "deployment", "web"],
    &["delete", "-n", "NAME", "pvc", "data"],
    &["delete", "-n", "NAME", "job", "migrate"],
    &["delete", "-n", "NAME", "pvc,configmap,deployment", "--all"],
];

/// Maps the UID of each pod in a namespace to the kind of its owner.
fn pods(cluster: &OperatorCluster, namespace: &str) -> BTreeMap<String, String> {
    let pods = get(cluster, &["-n", namespace, "pods"]).unwrap_or_default();
    let pods = pods["items"].as_array().cloned().unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_string();
    pods.iter()
        .map(|pod| {
            let owner = &pod["metadata"]["ownerReferences"][0]["kind"];
            (text(&pod["metadata"]["uid"]), text(owner))
        })
        .collect()
}

#[test]
fn restore_keeps_volumes_and_pods_and_reruns_no_job() {
    let Some(cluster) = cluster(1, None) else {
        return;
    };
    if binaries::require_tool(binaries::STREAMS).is_none() {
        return;
    }
    let names: Vec<_> = (0..NAMESPACES).map(|number| format!("m{number}")).collect();
    for name in &names {
        cluster.apply(&APP.replace("NAME", name).replace("IMAGE", HOST_IMAGE));
    }
    let is_ready = |name: &String| {
        let [claim, job, web] = [["pvc", "data"], ["job", "migrate"], ["deployment", "web"]]
            .map(|[kind, one]| get(&cluster, &["-n", name, kind, one]).unwrap_or_default());
        let is_ready = claim["status"]["phase"] == "Bound"
            && job["status"]["succeeded"] == 1
            && web["status"]["availableReplicas"] == 1;
        is_ready.then_some(())
    };
    for name in &names {
        wait_until(&format!("that {name} runs"), || is_ready(name));
    }
    let _operator = Operator::start(&cluster, "a", &[]);
    wait_until("the default", || get(&cluster, &["backup", "default"]));
    wait_until("a first backup", || {
        let list = kubectl_lifeboat(&cluster, &["get", "configmap/web", "-n", "m0"]);
        list.status.success().then_some(())
    });

    for (name, mistake) in names.iter().zip(MISTAKES) {
        let mistake: Vec<_> = mistake
            .iter()
            .map(|part| part.replace("NAME", name))
            .collect();
        let mistake: Vec<_> = mistake.iter().map(String::as_str).collect();
        let _ = cluster.kubectl_ok(&mistake);
    }
    let before: Vec<_> = names.iter().map(|name| pods(&cluster, name)).collect();
    for name in &names {
        let what = ["put-back", "all", "-n", name, "--yes"];
        let what = match name.as_str() {
            "m0" => vec!["put-back", "namespace/m0", "--yes"],
            _ => what.to_vec(),
        };
        println!("{what:?}\n{}", told(&kubectl_lifeboat(&cluster, &what)));
    }
    for name in &names {
        wait_until(&format!("that {name} has its claim and its pod"), || {
            let claim = get(&cluster, &["-n", name, "pvc", "data"])?;
            let web = get(&cluster, &["-n", name, "deployment", "web"])?;
            let is_back = claim["status"]["phase"] == "Bound"
                && claim["spec"]["volumeName"] == name.as_str()
                && web["status"]["availableReplicas"] == 1;
            is_back.then_some(())
        });
        assert!(get(&cluster, &["-n", name, "configmap", "web"]).is_some());
    }
    let volumes = get(&cluster, &["pv"]).unwrap();
    let disks = volumes["items"].as_array().unwrap().iter();
    let disks: Vec<_> = disks
        .map(|volume| volume["spec"]["csi"]["volumeHandle"].to_string())
        .collect();
    assert_eq!(disks.len(), NAMESPACES, "{disks:?}");
    assert_eq!(disks.iter().collect::<BTreeSet<_>>().len(), NAMESPACES);
    for (name, before) in names.iter().zip(&before) {
        let now = pods(&cluster, name);
        let of_web = before.iter().filter(|(_, owner)| *owner == "ReplicaSet");
        for (uid, _) in of_web {
            // These pods were already terminating, because their Deployment was deleted.
            let was_ending = ["m2", "m5"].contains(&name.as_str());
            assert!(
                was_ending || now.contains_key(uid),
                "a pod of {name} has ended"
            );
        }
        let new_jobs = now
            .iter()
            .filter(|(uid, owner)| *owner == "Job" && !before.contains_key(*uid));
        assert_eq!(new_jobs.count(), 0, "the job of {name} ran again");
        let again = kubectl_lifeboat(&cluster, &["put-back", "all", "-n", name, "--yes"]);
        let again = told(&again);
        let is_done = ["nothing to restore", "no deletions of"];
        let is_done = is_done.iter().any(|words| again.contains(words));
        assert!(is_done, "{name}: {again}");
    }
}
