//! Tests that the operator reports stale backups, with the node and the reason, when nodes and pods
//! fail.

use crate::support::cluster::{IMAGE, OperatorCluster, cluster, get, kept, stale};
use crate::support::node::{list, signal, wait_until};
use crate::support::operator::Operator;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use test_support::etcd_server::TestEtcd;
use test_support::kubernetes::faults::ClusterFault;
use test_support::kubernetes::image::FakeImage;
use test_support::node_trees::NodeTreeKind;

/// Shortens the schedule, so that a test can wait for a missed backup.
fn often(cluster: &OperatorCluster) {
    wait_until("the default", || {
        get(cluster, &["backup", "default"]).map(|_| ())
    });
    let patch = r#"{"spec":{"etcd":{"schedule":"@every 3s"}}}"#;
    let _ = cluster.kubectl_ok(&["patch", "backup", "default", "--type=merge", "-p", patch]);
}

fn wait_until_well(cluster: &OperatorCluster, nodes: usize) {
    let has = if nodes == 1 {
        "1 node has"
    } else {
        &format!("{nodes} nodes have")
    };
    wait_until(&format!("that {has} backups"), || {
        let (holds, reason, message) = stale(cluster, "default")?;
        let well = format!("{has} an up-to-date verified backup");
        (!holds && reason == "AsExpected" && crate::support::cluster::is_well(&message, &well))
            .then_some(())
    });
}

/// Waits until the condition reports `node` as stale with `word`, and returns its message.
fn wait_until_degraded(cluster: &OperatorCluster, node: &str, word: &str) -> String {
    wait_until(&format!("{word} on {node}"), || {
        let (holds, reason, message) = stale(cluster, "default")?;
        let named = message.contains(&format!("{node}: ")) && message.contains(word);
        (holds && reason == "BackupsStale" && named).then_some(message)
    })
}

/// Returns the pod name and process ID of a node's backup server.
fn server(cluster: &OperatorCluster, node: &str) -> Option<(String, String)> {
    let pods = get(
        cluster,
        &[
            "-n",
            cluster.namespace,
            "pods",
            "-l",
            "app=etcd-auto-backup",
        ],
    )?;
    let pods = pods["items"].as_array()?.clone();
    let pod = pods
        .into_iter()
        .find(|pod| pod["spec"]["nodeName"] == node)?;
    let id = pod["status"]["containerStatuses"][0]["containerID"]
        .as_str()?
        .to_string();
    let name = pod["metadata"]["name"].as_str()?.to_string();
    Some((name, id.strip_prefix("process://")?.to_string()))
}

fn node_backup(cluster: &OperatorCluster, node: &str) -> Option<Value> {
    Some(get(cluster, &["nodebackup", node])?["status"].clone())
}

fn events(cluster: &OperatorCluster) -> String {
    cluster.kubectl_ok(&[
        "get",
        "events",
        "-A",
        "-o",
        "jsonpath={range .items[*]}{.type} {.reason} {.involvedObject.kind}/{.involvedObject.name}: {.message}{\"\\n\"}{end}",
    ])
}

#[test]
fn stale_node_is_reported_until_it_recovers() {
    let Some(mut cluster) = cluster(3, None) else {
        return;
    };
    let operator = Operator::start(&cluster, "a", &[]);
    often(&cluster);
    wait_until_well(&cluster, 3);
    // Each node's status matches the backups on its disk.
    let repository = cluster.nodes()[0].root.join("var/lib/etcd-auto-backup");
    wait_until("a node that tells of its newest", || {
        let told = node_backup(&cluster, "node-1")?;
        let newest = list(&repository)
            .into_iter()
            .find(|entry| entry["kind"] == "backup")?;
        let verified = &told["lastVerified"];
        (verified["name"] == newest["name"]
            && verified["revision"] == newest["revision"]
            && verified["sizeBytes"] == newest["size_bytes"]
            && told["member"] == "Voter"
            && told["kept"].as_u64()? >= 3
            && told["backups"].as_array()?.len() >= 3
            && told["schedule"] == "@every 3s")
            .then_some(())
    });

    // A hung server stops reporting.
    let (_, pid) = server(&cluster, "node-2").unwrap();
    signal("-STOP", &pid);
    let message = wait_until_degraded(
        &cluster,
        "node-2",
        "the server may be stuck or unable to reach the API server",
    );
    assert!(
        !message.contains("node-1") && !message.contains("node-3"),
        "{message}"
    );
    signal("-CONT", &pid);
    wait_until_well(&cluster, 3);

    // A crash-looping server is reported with its pod's status.
    cluster.add_image(
        IMAGE,
        FakeImage::from_binary(Path::new("/bin/false")).with_system(),
    );
    let (_, pid) = server(&cluster, "node-3").unwrap();
    signal("-KILL", &pid);
    let message = wait_until_degraded(&cluster, "node-3", "CrashLoopBackOff");
    assert!(
        message.contains("; pod backup-server-daemon-set-"),
        "{message}"
    );
    let program = Path::new(env!("CARGO_BIN_EXE_etcd-lifeboat"));
    cluster.add_image(IMAGE, FakeImage::from_binary(program).with_system());
    wait_until_well(&cluster, 3);

    // An evicted server is replaced before a backup is missed.
    let (evicted, _) = server(&cluster, "node-1").unwrap();
    let eviction = cluster.dir().join("eviction.json");
    let namespace = cluster.namespace;
    std::fs::write(
        &eviction,
        format!(r#"{{"apiVersion":"policy/v1","kind":"Eviction","metadata":{{"name":"{evicted}","namespace":"{namespace}"}}}}"#),
    )
    .unwrap();
    let path = format!("/api/v1/namespaces/{namespace}/pods/{evicted}/eviction");
    let _ = cluster.kubectl_ok(&["create", "--raw", &path, "-f", eviction.to_str().unwrap()]);
    wait_until("another one", || {
        server(&cluster, "node-1")
            .filter(|(pod, _)| *pod != evicted)
            .map(|_| ())
    });
    wait_until_well(&cluster, 3);

    // The node itself reports that its member is down.
    cluster.fault(ClusterFault::Stop, "etcd/node-2").unwrap();
    let message = wait_until_degraded(&cluster, "node-2", "the last attempt failed (member): ");
    assert!(message.contains("refused"), "{message}");
    let told = node_backup(&cluster, "node-2").unwrap();
    assert_eq!(told["lastAttempt"]["reason"], "member");
    assert!(told["problem"].is_string());
    cluster.fault(ClusterFault::Start, "etcd/node-2").unwrap();
    wait_until_well(&cluster, 3);
    assert!(node_backup(&cluster, "node-2").unwrap()["problem"].is_null());

    // An entire node goes down.
    cluster.fault(ClusterFault::Stop, "node/node-3").unwrap();
    wait_until_degraded(&cluster, "node-3", "the node is not ready");
    cluster.fault(ClusterFault::Start, "node/node-3").unwrap();
    wait_until_well(&cluster, 3);

    // Each failure and recovery has an event.
    let events = events(&cluster);
    for event in [
        "Warning BackupsStale Backup/default: node-2: ",
        // A later message is not merged into the first event's series.
        "Warning BackupsStale Backup/default: node-3: ",
        "Normal AsExpected Backup/default: 3 nodes have",
        "Warning BackupFailed NodeBackup/node-2: member: ",
        "Normal BackupRecovered NodeBackup/node-2: ",
    ] {
        assert!(events.contains(event), "{event}: {events}");
    }
    let metrics = operator.get("/metrics").1;
    for metric in [
        "etcd_lifeboat_operator_leader 1",
        "etcd_lifeboat_operator_opted_out 0",
        "etcd_lifeboat_operator_backup_reconciled{backup=\"default\"} 1",
        "etcd_lifeboat_operator_backup_fresh{backup=\"default\"} 1",
        "etcd_lifeboat_operator_node_fresh{node=\"node-3\"} 1",
    ] {
        assert!(metrics.contains(metric), "{metric}: {metrics}");
    }
    // The documented metrics are exactly the exported ones.
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/metrics.md");
    let docs = std::fs::read_to_string(docs).unwrap();
    let names = |text: &str| -> BTreeSet<String> {
        text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
            .filter(|word| word.starts_with("etcd_lifeboat_operator_"))
            .map(String::from)
            .collect()
    };
    // Some metrics have samples only with volumes, so their TYPE lines count too.
    let known: String = metrics
        .lines()
        .filter(|line| !line.starts_with('#') || line.ends_with(" gauge"))
        .collect::<Vec<_>>()
        .join("\n");
    assert_eq!(names(&known), names(&docs));
}

#[test]
#[ignore = "long-running end-to-end scenario"]
fn freshness_follows_node_membership_and_labels() {
    let Some(cluster) = cluster(3, None) else {
        return;
    };
    // One node has no member: its API server uses those of the others.
    let nodes = cluster.nodes();
    std::fs::remove_file(nodes[2].root.join("etc/kubernetes/manifests/etcd.yaml")).unwrap();
    // Another node has a learner.
    let learner = TestEtcd::start_learner(cluster.member("node-2"));
    NodeTreeKind::Kubeadm.lay_out(
        &nodes[1].root,
        &learner.endpoint,
        learner.pki.as_ref().unwrap(),
    );
    let _operator = Operator::start(&cluster, "a", &[]);
    often(&cluster);
    wait_until_well(&cluster, 1);
    wait_until("the learner", || {
        (node_backup(&cluster, "node-2")?["member"] == "Learner").then_some(())
    });
    assert_eq!(node_backup(&cluster, "node-3").unwrap()["member"], "None");
    let counts = kept(&cluster).iter().map(Vec::len).collect::<Vec<_>>();
    assert_eq!(counts[1..], [0, 0]);

    cluster.member("node-2").promote(&learner);
    wait_until_well(&cluster, 2);

    // A node that leaves the control plane loses its server, and is not reported as stale.
    let label = "node-role.kubernetes.io/control-plane";
    let _ = cluster.kubectl_ok(&["label", "node", "node-1", &format!("{label}-")]);
    wait_until("its server to go", || {
        server(&cluster, "node-1").is_none().then_some(())
    });
    wait_until_well(&cluster, 1);
    std::thread::sleep(Duration::from_secs(25));
    wait_until_well(&cluster, 1);
    // The etcd role label also selects a node.
    let _ = cluster.kubectl_ok(&[
        "label",
        "node",
        "node-1",
        "node-role.kubernetes.io/etcd=true",
    ]);
    wait_until_well(&cluster, 2);

    // A node joins, but never becomes ready.
    cluster.apply(&format!(
        "apiVersion: v1\nkind: Node\nmetadata: {{name: node-9, labels: {{{label}: ''}}}}\n"
    ));
    let message = wait_until_degraded(&cluster, "node-9", "no verified backup");
    assert!(!message.contains("node-1"), "{message}");
    let _ = cluster.kubectl_ok(&["delete", "node", "node-9"]);
    wait_until_well(&cluster, 2);
    // The operator also reports when no remaining node has an etcd member.
    let _ = cluster.kubectl_ok(&["label", "node", "node-1", "node-role.kubernetes.io/etcd-"]);
    let _ = cluster.kubectl_ok(&["label", "node", "node-2", &format!("{label}-")]);
    wait_until("that nothing is covered", || {
        let (holds, reason, message) = stale(&cluster, "default")?;
        (holds && reason == "NoNodesCovered" && message.contains("node-3: no etcd member"))
            .then_some(())
    });
}

#[test]
fn a_file_copy_mismatch_is_reported_in_the_status_and_as_an_event() {
    let Some(cluster) = cluster(1, None) else {
        return;
    };
    let _operator = Operator::start(&cluster, "a", &[]);
    often(&cluster);
    wait_until_well(&cluster, 1);
    let has_warning = || Some(node_backup(&cluster, "node-1")?["fileCopyMismatch"].is_string());
    let has_event = || events(&cluster).contains("Warning FileCopyMismatch NodeBackup/node-1");
    assert!(has_warning() == Some(false) && !has_event());
    // `backup::file_source` tests that a differing copy leaves this file behind.
    let repository = cluster.nodes()[0].root.join("var/lib/etcd-auto-backup");
    std::fs::write(repository.join(".file-copy-mismatch"), "").unwrap();
    wait_until("the warning", || {
        (has_warning()? && has_event()).then_some(())
    });
    std::fs::remove_file(repository.join(".file-copy-mismatch")).unwrap();
    wait_until("the end of the warning", || (!has_warning()?).then_some(()));
}
