//! Tests that each fault of the simulated cluster breaks only its target.

use crate::simulator::{field, options, wait_for_field};
use crate::support::node::{told, wait_until};
use std::time::Duration;
use test_support::kubernetes::cluster::TestCluster;
use test_support::kubernetes::conflict::{ConflictTarget, ConflictingWriter};
use test_support::kubernetes::faults::ClusterFault;

#[test]
#[ignore = "takes several minutes; run after changing the cluster simulator"]
fn components_can_be_stopped_frozen_partitioned_and_healed() {
    let Some(mut cluster) = options(3).as_ref().map(TestCluster::start) else {
        return;
    };
    let fault = |cluster: &mut TestCluster, fault, part: &str| cluster.fault(fault, part).unwrap();
    let ready = |cluster: &TestCluster, count: usize| {
        wait_until(&format!("{count} ready nodes"), || {
            (cluster.ready_nodes() == count).then_some(())
        });
    };
    // A powered-off node and one whose kubelet is cut off both become unready, and recover.
    fault(&mut cluster, ClusterFault::Stop, "node/node-2");
    fault(&mut cluster, ClusterFault::Cut, "kubelet/node-3");
    ready(&cluster, 1);
    fault(&mut cluster, ClusterFault::Start, "node/node-2");
    fault(&mut cluster, ClusterFault::Heal, "kubelet/node-3");
    ready(&cluster, 3);
    // etcd tolerates one failed member. With two, quorum is lost and writes fail.
    fault(&mut cluster, ClusterFault::Freeze, "etcd/node-1");
    let write = |cluster: &TestCluster, name: &str| {
        let args = ["create", "configmap", name, "--request-timeout=10s"];
        cluster.kubectl(&args).status.success()
    };
    wait_until("a write with two members", || {
        write(&cluster, "two").then_some(())
    });
    fault(&mut cluster, ClusterFault::Stop, "etcd/node-2");
    assert!(!write(&cluster, "one"));
    fault(&mut cluster, ClusterFault::Thaw, "etcd/node-1");
    fault(&mut cluster, ClusterFault::Start, "etcd/node-2");
    wait_until("a write with three members", || {
        write(&cluster, "three").then_some(())
    });
    // Without the controller manager, a Deployment creates no pods.
    fault(&mut cluster, ClusterFault::Stop, "kube-controller-manager");
    let image = "--image=lifeboat.test/host";
    let _ = cluster.kubectl_ok(&[
        "create",
        "deployment",
        "waits",
        image,
        "--",
        "sleep",
        "infinity",
    ]);
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(cluster.kubectl_ok(&["get", "pods", "-o", "name"]), "");
    fault(&mut cluster, ClusterFault::Start, "kube-controller-manager");
    wait_for_field(
        &cluster,
        &["deployment", "waits"],
        ".status.readyReplicas",
        "1",
    );
    // The API server itself.
    fault(&mut cluster, ClusterFault::Freeze, "kube-apiserver");
    assert!(
        !cluster
            .kubectl(&["get", "nodes", "--request-timeout=2s"])
            .status
            .success()
    );
    fault(&mut cluster, ClusterFault::Thaw, "kube-apiserver");
    ready(&cluster, 3);
    // Cutting off external clients does not affect the nodes.
    let outside = cluster.outside_kubeconfig();
    let from_outside = |cluster: &TestCluster| {
        let kubeconfig = ["--kubeconfig", outside.to_str().unwrap()];
        let args = ["get", "nodes", "--request-timeout=2s"];
        cluster
            .kubectl(&[&args[..], &kubeconfig].concat())
            .status
            .success()
    };
    assert!(from_outside(&cluster));
    fault(&mut cluster, ClusterFault::Cut, "outside");
    assert!(!from_outside(&cluster));
    ready(&cluster, 3);
    fault(&mut cluster, ClusterFault::Heal, "outside");
    assert!(from_outside(&cluster));
    let error = cluster.fault(ClusterFault::Stop, "nonsense").unwrap_err();
    assert!(error.contains("there are kube-apiserver"), "{error}");
}

#[test]
#[ignore = "takes several minutes; run after changing the cluster simulator"]
fn watches_expire_and_writes_conflict() {
    let Some(mut cluster) = options(1).as_ref().map(TestCluster::start) else {
        return;
    };
    let _ = cluster.kubectl_ok(&["create", "configmap", "contested"]);
    let version = field(
        &cluster,
        &["configmap", "contested"],
        ".metadata.resourceVersion",
    );
    let watch = |cluster: &TestCluster| {
        let path = format!(
            "/api/v1/namespaces/default/configmaps?watch=true&timeoutSeconds=1&resourceVersion={version}"
        );
        told(&cluster.kubectl(&["get", "--raw", &path]))
    };
    let before = watch(&cluster);
    assert!(
        !before.contains("Expired") && !before.contains("too old"),
        "{before}"
    );
    let object = ConflictTarget {
        api_version: "v1",
        kind: "ConfigMap",
        namespace: Some("default"),
        name: "contested",
    };
    let patch = serde_json::json!({"data": {"writer": "number $N"}});
    let client = cluster.client();
    let writer = cluster.block_on(async { ConflictingWriter::start(client, &object, &patch) });
    wait_until("twenty writes", || (writer.writes() >= 20).then_some(()));
    // An update based on an earlier read conflicts with that writer.
    let read = cluster.kubectl_ok(&["get", "configmap", "contested", "-o", "json"]);
    let path = cluster.dir().join("read.json");
    std::fs::write(&path, &read).unwrap();
    let read: serde_json::Value = serde_json::from_str(&read).unwrap();
    wait_until("a write after the read", || {
        let now = cluster.get(&["configmap", "contested"])?;
        (now["metadata"]["resourceVersion"] != read["metadata"]["resourceVersion"]).then_some(())
    });
    let replaced = told(&cluster.kubectl(&["replace", "-f", path.to_str().unwrap()]));
    assert!(
        replaced.contains("the object has been modified"),
        "{replaced}"
    );
    drop(writer);
    assert!(field(&cluster, &["configmap", "contested"], ".data.writer").starts_with("number "));
    cluster.expire_watches().unwrap();
    let after = watch(&cluster);
    assert!(
        after.contains("Expired") || after.contains("too old resource version"),
        "{after}"
    );
}
