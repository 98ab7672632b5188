//! Tests that tenants, stolen tokens, unparsable objects and API server outages do little harm to
//! backups, and that the harm is reported.

mod pod_policy;

use crate::support::cluster::{OperatorCluster, SET, cluster, condition, get, kept, stale};
use crate::support::node;
use crate::support::node::{told, wait_until};
use crate::support::operator::Operator;
use serde_json::{Value, json};
use std::path::Path;
use std::process::Output;
use std::time::Duration;
use test_support::kubernetes::faults::ClusterFault;
use test_support::node_trees::NodeTreeKind;

fn schedule(cluster: &OperatorCluster, schedule: &str) {
    let patch = format!(r#"{{"spec":{{"etcd":{{"schedule":"{schedule}"}}}}}}"#);
    let _ = cluster.kubectl_ok(&["patch", "backup", "default", "--type=merge", "-p", &patch]);
}

fn all_well(cluster: &OperatorCluster) {
    wait_until("that all is well", || {
        let (holds, reason, _) = stale(cluster, "default")?;
        (!holds && reason == "AsExpected").then_some(())
    });
}

/// Sends an object to the API server as the user of `kubeconfig`.
fn create(cluster: &OperatorCluster, kubeconfig: &Path, object: &Value, how: &[&str]) -> Output {
    let path = cluster.dir().join("object.json");
    std::fs::write(&path, object.to_string()).unwrap();
    let who = ["--kubeconfig", kubeconfig.to_str().unwrap()];
    cluster.kubectl(&[how, &who, &["-f", path.to_str().unwrap()]].concat())
}

#[test]
fn operator_tolerates_an_unparsable_node_and_a_late_api_server() {
    let Some(mut cluster) = cluster(2, None) else {
        return;
    };
    // A kubelet can write this time, the latest that Kubernetes accepts.
    let patch = r#"[{"op":"replace","path":"/metadata/managedFields/0/time","value":"9999-12-31T23:59:59Z"}]"#;
    let _ = cluster.kubectl_ok(&["patch", "node", "node-2", "--type=json", "-p", patch]);
    // Without an API server, the operator retries instead of exiting.
    cluster.fault(ClusterFault::Cut, "outside").unwrap();
    let operator = Operator::start(&cluster, "a", &[]);
    operator.disable_restarts();
    operator.wait_for("metrics on http://");
    operator.wait_for("; retrying");
    assert!(operator.exit_status().is_none(), "it has ended");
    cluster.fault(ClusterFault::Heal, "outside").unwrap();
    all_well(&cluster);
    wait_until("its readiness", || {
        (operator.get("/readyz").0 == 200).then_some(())
    });
    let (_, metrics) = operator.get("/metrics");
    for series in [
        "operator_node_fresh{node=\"node-2\"} 1",
        "operator_last_evaluation_timestamp_seconds 1",
        "operator_unreadable_objects 0",
    ] {
        assert!(metrics.contains(series), "{series}: {metrics}");
    }
    // The status shows when freshness was last evaluated.
    let judged = get(&cluster, &["backup", "default"]).unwrap();
    assert!(judged["status"]["lastEvaluated"].is_string(), "{judged}");
}

#[test]
#[ignore = "long-running end-to-end scenario"]
fn deleting_backups_or_status_does_not_make_a_node_fresh() {
    let Some(mut cluster) = cluster(3, None) else {
        return;
    };
    let _operator = Operator::start(&cluster, "a", &[]);
    wait_until("the default", || get(&cluster, &["backup", "default"]));
    schedule(&cluster, "@every 3s");
    wait_until("three backups", || {
        (kept(&cluster)[0].len() == 3).then_some(())
    });
    all_well(&cluster);
    cluster.fault(ClusterFault::Stop, "etcd/node-1").unwrap();
    let is_stale =
        |cluster: &OperatorCluster| stale(cluster, "default").is_some_and(|(holds, ..)| holds);
    wait_until("that it is stale", || is_stale(&cluster).then_some(()));
    let repository = cluster.nodes()[0].root.join("var/lib/etcd-auto-backup");
    let newest = |cluster: &OperatorCluster| {
        let told = get(cluster, &["nodebackup", "node-1"])?;
        Some(told["status"]["lastVerified"]["name"].to_string())
    };
    for _ in 0..2 {
        let before = newest(&cluster);
        let name = kept(&cluster)[0][0].clone();
        std::fs::remove_dir_all(repository.join(name)).unwrap();
        wait_until("that another one is the newest", || {
            (newest(&cluster) != before).then_some(())
        });
        std::thread::sleep(Duration::from_secs(2));
        assert!(is_stale(&cluster));
    }
    let _ = cluster.kubectl_ok(&["delete", "nodebackup", "node-1"]);
    wait_until("that the node has written it again", || {
        newest(&cluster).filter(|name| name != "null")
    });
    std::thread::sleep(Duration::from_secs(2));
    assert!(is_stale(&cluster));
    // Only a new backup makes the node fresh again.
    cluster.fault(ClusterFault::Start, "etcd/node-1").unwrap();
    all_well(&cluster);
}

#[test]
fn requester_cannot_affect_other_backups() {
    let Some(cluster) = cluster(1, None) else {
        return;
    };
    let _operator = Operator::start(&cluster, "a", &[]);
    wait_until("the first backup", || {
        (!kept(&cluster)[0].is_empty()).then_some(())
    });
    cluster.apply(
        "{apiVersion: v1, kind: ServiceAccount, metadata: {name: tenant, namespace: default}}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: tenant}, rules: [
  {apiGroups: [operator.openshift.io], resources: [etcdbackups], verbs: [create, get, update, patch]}]}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, metadata: {name: tenant},
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: tenant},
  subjects: [{kind: ServiceAccount, name: tenant, namespace: default}]}
",
    );
    let tenant = cluster.account_kubeconfig("default", "tenant");
    let request = |name: &str, annotations: Value| {
        json!({
            "apiVersion": "operator.openshift.io/v1alpha1",
            "kind": "EtcdBackup",
            "metadata": {"name": name, "annotations": annotations},
            "spec": {},
        })
    };
    let named = |backup: &str| json!({"lifeboat.etcd.io/backup": backup});
    let long = "a".repeat(120_000);
    let forged = "x\u{1b}[2J\nNAME";
    for backup in ["default", "other", long.as_str(), forged] {
        let output = create(
            &cluster,
            &tenant,
            &request("bad", named(backup)),
            &["create"],
        );
        assert!(!output.status.success(), "{backup:.20}");
        let said = told(&output);
        assert!(
            said.contains(
                "is reserved for scheduled backups and cannot be added, changed or removed manually"
            ),
            "{said:.300}"
        );
    }
    let end = |name: &str| {
        let of = ["etcdbackup", name];
        ["BackupFailed", "BackupCompleted"]
            .into_iter()
            .find_map(|type_| {
                let (holds, _, message) = condition(&cluster, &of, type_)?;
                holds.then_some((type_, message))
            })
    };
    // A request without the annotation is accepted, and the annotation cannot be added later.
    let output = create(&cluster, &tenant, &request("good", json!({})), &["create"]);
    assert!(output.status.success(), "{}", told(&output));
    // Wait, because requests that arrive while this one runs would be skipped.
    assert_eq!(wait_until("its end", || end("good")).0, "BackupCompleted");
    let output = create(
        &cluster,
        &tenant,
        &request("good", named("default")),
        &["replace"],
    );
    assert!(!output.status.success(), "{}", told(&output));
    let patch = json!({"metadata": {"annotations": named("default")}}).to_string();
    let who = ["--kubeconfig", tenant.to_str().unwrap()];
    let args = ["patch", "etcdbackup", "good", "--type=merge", "-p", &patch];
    assert!(
        !cluster
            .kubectl(&[&who[..], &args].concat())
            .status
            .success()
    );

    // The operator distrusts the annotation even without the admission policy.
    let binding = "etcd-lifeboat-asked-by-a-backup";
    let _ = cluster.kubectl_ok(&["delete", "validatingadmissionpolicybinding", binding]);
    for (number, (backup, why)) in [
        ("default", "the name is reserved"),
        ("other", "Backup not found"),
        (long.as_str(), "not a valid Backup name"),
        (forged, "not a valid Backup name"),
    ]
    .into_iter()
    .enumerate()
    {
        let name = format!("late-{number}");
        let object = request(&name, named(backup));
        wait_until("that the policy is gone", || {
            let output = create(&cluster, &tenant, &object, &["create"]);
            output.status.success().then_some(())
        });
        let (outcome, message) = wait_until("its end", || end(&name));
        assert_eq!(outcome, "BackupFailed");
        assert!(message.contains(why), "{message:.300}");
        assert!(message.len() < 1000 && !message.contains('\u{1b}'));
    }
    // Claim names that would alter an API path, and a Job name that is already taken, fail only
    // their own request.
    let with_claim = |name: &str, claim: &str| {
        let mut request = request(name, json!({}));
        request["spec"]["pvcName"] = claim.into();
        request
    };
    for (name, claim) in [
        ("claim-0", "a b"),
        ("claim-1", "../../../../readyz"),
        ("claim-2", "claim?watch=true"),
        ("claim-3", long.as_str()),
    ] {
        let output = create(&cluster, &tenant, &with_claim(name, claim), &["create"]);
        assert!(output.status.success(), "{}", told(&output));
        let (outcome, message) = wait_until("its end", || end(name));
        assert_eq!(outcome, "BackupFailed");
        assert!(
            message.contains("is not a valid PersistentVolumeClaim name"),
            "{message:.300}"
        );
    }
    let output = create(&cluster, &tenant, &request("a", json!({})), &["create"]);
    assert!(output.status.success(), "{}", told(&output));
    assert_eq!(wait_until("its end", || end("a")).0, "BackupCompleted");
    cluster.apply(
        "apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: claim, namespace: etcd-lifeboat}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
",
    );
    let output = create(
        &cluster,
        &tenant,
        &with_claim("a-node-1", "claim"),
        &["create"],
    );
    assert!(output.status.success(), "{}", told(&output));
    let (outcome, message) = wait_until("its end", || end("a-node-1"));
    assert_eq!(outcome, "BackupFailed");
    assert!(
        message.contains("belongs to another EtcdBackup"),
        "{message}"
    );
    // The existing backups are untouched, and the node keeps reporting.
    let origins: Vec<_> = node::list(&cluster.nodes()[0].root.join("var/lib/etcd-auto-backup"))
        .iter()
        .map(|backup| backup["origin"].to_string())
        .collect();
    assert!(origins.contains(&"\"default\"".into()), "{origins:?}");
    all_well(&cluster);
}

#[test]
fn a_node_of_another_layout_is_found_from_its_pod_by_its_label() {
    let Some(cluster) = cluster(1, None) else {
        return;
    };
    let _operator = Operator::start(&cluster, "a", &[]);
    wait_until("the first backup", || {
        (!kept(&cluster)[0].is_empty()).then_some(())
    });
    let root = cluster.nodes()[0].root.clone();
    let newest_platform = || {
        let name = kept(&cluster)[0].first()?.clone();
        let record = root
            .join("var/lib/etcd-auto-backup")
            .join(name)
            .join("backup.json");
        let record: Value = serde_json::from_slice(&std::fs::read(record).ok()?).ok()?;
        Some((
            record["platform"].as_str()?.to_string(),
            record["archive_missing"].clone(),
        ))
    };
    schedule(&cluster, "@every 5s");
    // A kubeadm node with missing files is a failure, not a node without etcd. A pod that mounts
    // too little of its node would see the same.
    let manifest = root.join("etc/kubernetes/manifests/etcd.yaml");
    let certificates = root.join("etc/kubernetes/pki/etcd");
    std::fs::rename(&certificates, root.join("aside")).unwrap();
    let node = || get(&cluster, &["nodebackup", "node-1"]);
    wait_until("that its run fails", || {
        let node = node()?;
        let attempt = &node["status"]["lastAttempt"];
        (attempt["reason"] == "node" && node["status"]["member"] != "None").then_some(())
    });
    wait_until("that the node is stale", || {
        stale(&cluster, "default").filter(|(holds, ..)| *holds)
    });
    std::fs::rename(root.join("aside"), &certificates).unwrap();
    all_well(&cluster);

    for (kind, layout, platform) in [
        (NodeTreeKind::Kubespray, "kubespray", "kubespray"),
        (NodeTreeKind::K3s, "rancher", "k3s"),
    ] {
        let _ = std::fs::remove_file(&manifest);
        let _ = std::fs::remove_file(root.join("etc/etcd.env"));
        let server = cluster.member("node-1");
        kind.lay_out(&root, &server.endpoint, server.pki.as_ref().unwrap());
        let label = format!("lifeboat.etcd.io/node-layout={layout}");
        let _ = cluster.kubectl_ok(&["label", "node", "node-1", "--overwrite", &label]);
        let lacks = wait_until(platform, || {
            newest_platform()
                .filter(|(found, _)| found == platform)
                .map(|(_, lacks)| lacks)
        });
        // The pod can see every file that belongs in the archive.
        assert_eq!(lacks, Value::Null, "{platform}");
        let name = format!("backup-server-daemon-set-{layout}");
        let set = get(&cluster, &["-n", "etcd-lifeboat", "daemonset", &name]).unwrap();
        assert_eq!(set["status"]["desiredNumberScheduled"], 1);
        let main = get(&cluster, &SET).unwrap();
        assert_eq!(main["status"]["desiredNumberScheduled"], 0);
    }
    // The DaemonSet of an unused layout is deleted.
    wait_until("that the first is gone", || {
        let name = "backup-server-daemon-set-kubespray";
        get(&cluster, &["-n", "etcd-lifeboat", "daemonset", name])
            .is_none()
            .then_some(())
    });
    all_well(&cluster);
}
