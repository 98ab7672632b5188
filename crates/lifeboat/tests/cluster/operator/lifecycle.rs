//! Tests that the operator creates and reconciles the default `Backup`, elects a leader, and
//! coexists with OpenShift's operator.

use crate::support::cluster::{
    OperatorCluster, SET, cluster, condition, degraded, get, kept, stale,
};
use crate::support::node;
use crate::support::node::{told, wait_until};
use crate::support::operator::Operator;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use test_support::kubernetes::faults::ClusterFault;
use test_support::kubernetes::openshift::OpenShiftFlavor;

fn patch(cluster: &OperatorCluster, etcd: &str) -> String {
    let patch = format!(r#"{{"spec":{{"etcd":{etcd}}}}}"#);
    told(&cluster.kubectl(&["patch", "backup", "default", "--type=merge", "-p", &patch]))
}

fn patch_ok(cluster: &OperatorCluster, etcd: &str) {
    let output = patch(cluster, etcd);
    assert!(output.contains("patched"), "{output}");
}

#[test]
fn default_backup_runs_until_the_user_opts_out() {
    let Some(cluster) = cluster(3, None) else {
        return;
    };
    let start = Instant::now();
    let operator = Operator::start(&cluster, "a", &[]);
    // Members are staggered by a minute each, and the first starts immediately.
    wait_until("the first backup", || {
        kept(&cluster)
            .iter()
            .any(|backups| !backups.is_empty())
            .then_some(())
    });
    println!(
        "from the operator's start to the first proven backup: {:?}",
        start.elapsed()
    );
    let backup = get(&cluster, &["backup", "default"]).unwrap();
    let etcd = &backup["spec"]["etcd"];
    assert_eq!(etcd["schedule"], "*/5 * * * *");
    assert_eq!(etcd["timeZone"], "UTC");
    assert_eq!(
        etcd["retentionPolicy"]["retentionNumber"]["maxNumberOfBackups"],
        3
    );
    wait_until("that all is well", || {
        (!degraded(&cluster, "default")?.0).then_some(())
    });
    assert!(get(&cluster, &["backup", "default"]).unwrap()["status"]["nextRun"].is_string());
    let set = get(&cluster, &SET).unwrap();
    let container = &set["spec"]["template"]["spec"]["containers"][0];
    assert_eq!(container["name"], "etcd-backup-server");
    assert_eq!(
        set["spec"]["template"]["metadata"]["labels"]["app"],
        "etcd-auto-backup"
    );

    // The user's edit is preserved, and the servers follow it.
    let two = r#"{"schedule":"@every 2s","retentionPolicy":{"retentionNumber":{"maxNumberOfBackups":2}}}"#;
    patch_ok(&cluster, two);
    wait_until("two backups on each node, that change", || {
        let before = kept(&cluster);
        if before.iter().any(|backups| backups.len() != 2) {
            return None;
        }
        std::thread::sleep(Duration::from_secs(3));
        let after = kept(&cluster);
        before
            .iter()
            .zip(&after)
            .all(|(before, after)| before != after)
            .then_some(())
    });
    // Drift is repaired.
    let scale = r#"[{"op":"replace","path":"/spec/template/spec/containers/0/args/1","value":"--schedule=@yearly"}]"#;
    let _ = cluster.kubectl_ok(&[
        "-n",
        "etcd-lifeboat",
        "patch",
        "daemonset",
        "backup-server-daemon-set",
        "--type=json",
        "-p",
        scale,
    ]);
    wait_until("the drift to be repaired", || {
        let set = get(&cluster, &SET)?;
        let args = set["spec"]["template"]["spec"]["containers"][0]["args"].to_string();
        args.contains("@every 2s").then_some(())
    });
    // Annotations configure tiered retention.
    let history = [
        "lifeboat.etcd.io/keep-hourly=5",
        "lifeboat.etcd.io/keep-daily=0",
    ];
    let _ = cluster.kubectl_ok(&[&["annotate", "backup", "default"], &history[..]].concat());
    wait_until("the servers to keep that", || {
        let set = get(&cluster, &SET)?;
        let args = set["spec"]["template"]["spec"]["containers"][0]["args"].to_string();
        (args.contains("--keep-hourly=5") && args.contains("--keep-daily=0")).then_some(())
    });
    let _ = cluster.kubectl_ok(&[
        "annotate",
        "backup",
        "default",
        "lifeboat.etcd.io/keep-hourly=0",
        "--overwrite",
    ]);

    // An invalid schedule is reported, and the servers keep running.
    patch_ok(&cluster, r#"{"schedule":"*/5 * * * FRI-1"}"#);
    let message = wait_until("the mistake to be told", || {
        let (holds, message) = degraded(&cluster, "default")?;
        holds.then_some(message)
    });
    assert!(message.contains("spec.etcd.schedule"), "{message}");
    assert!(get(&cluster, &SET).is_some());
    patch_ok(&cluster, r#"{"schedule":"@every 2s"}"#);
    wait_until("that all is well again", || {
        (!degraded(&cluster, "default")?.0).then_some(())
    });

    // Deleting the default Backup opts out, even across a restart.
    let _ = cluster.kubectl_ok(&["delete", "backup", "default"]);
    wait_until("its servers to go", || {
        get(&cluster, &SET).is_none().then_some(())
    });
    wait_until("the event for the opt-out", || {
        get(&cluster, &["events", "-A"])?
            .to_string()
            .contains("DefaultBackupOptedOut")
            .then_some(())
    });
    assert!(operator.log().contains("was deleted"));
    drop(operator);
    let operator = Operator::start(&cluster, "b", &[]);
    wait_until("its lease", || {
        operator.log().contains("acquired the lease").then_some(())
    });
    std::thread::sleep(Duration::from_secs(3));
    assert!(get(&cluster, &["backup", "default"]).is_none());
    // The backups are retained. A server that stopped before pruning has left one extra.
    assert!(kept(&cluster).iter().all(|backups| backups.len() >= 2));

    // Each of these steps has an event.
    let events = cluster.kubectl_ok(&[
        "get",
        "events",
        "-A",
        "-o",
        "jsonpath={range .items[*]}{.type} {.reason}{\"\\n\"}{end}",
    ]);
    for event in [
        "Normal DefaultBackupCreated",
        "Warning Invalid",
        "Normal AsExpected",
        "Warning DefaultBackupOptedOut",
    ] {
        assert!(events.contains(event), "{event}: {events}");
    }

    // Recreating the Backup opts in again. Deleting its CRD does not opt out.
    cluster.apply("{apiVersion: config.openshift.io/v1alpha1, kind: Backup, metadata: {name: default}, spec: {etcd: {}}}");
    wait_until("its servers", || get(&cluster, &SET).map(|_| ()));
    let crds = ["crd", "backups.config.openshift.io"];
    let uid = get(&cluster, &crds).unwrap()["metadata"]["uid"].clone();
    let _ = cluster.kubectl_ok(&[
        "delete",
        "crd",
        "backups.config.openshift.io",
        "--wait=false",
    ]);
    wait_until("the kind and its default to be back", || {
        let crd = get(&cluster, &crds)?;
        (crd["metadata"]["uid"] != uid && get(&cluster, &["backup", "default"]).is_some())
            .then_some(())
    });
    wait_until("its servers to be back", || {
        let set = get(&cluster, &SET)?;
        (set["status"]["numberReady"] == 3).then_some(())
    });
}

#[test]
fn each_of_five_nodes_takes_its_turn() {
    let Some(cluster) = cluster(5, None) else {
        return;
    };
    let _operator = Operator::start(&cluster, "a", &[]);
    wait_until("the default", || {
        get(&cluster, &["backup", "default"]).map(|_| ())
    });
    patch_ok(&cluster, r#"{"schedule":"@every 5s"}"#);
    wait_until("three backups on each of five nodes", || {
        kept(&cluster)
            .iter()
            .all(|backups| backups.len() == 3)
            .then_some(())
    });
    wait_until("that to be told", || {
        let (holds, _, message) = stale(&cluster, "default")?;
        (!holds
            && crate::support::cluster::is_well(
                &message,
                "5 nodes have an up-to-date verified backup",
            ))
        .then_some(())
    });
}

#[test]
#[ignore = "takes several minutes"]
fn with_retention_by_size_the_newest_that_fit_are_kept() {
    let Some(cluster) = cluster(1, None) else {
        return;
    };
    // Two of these fit into a GiB, and three do not.
    node::fill(cluster.member("node-1"), 400);
    let _operator = Operator::start(&cluster, "a", &[]);
    wait_until("the default", || {
        get(&cluster, &["backup", "default"]).map(|_| ())
    });
    let size = r#"{"schedule":"@every 1s","retentionPolicy":{"retentionType":"RetentionSize","retentionNumber":null,"retentionSize":{"maxSizeOfBackupsGb":1}}}"#;
    patch_ok(&cluster, size);
    let mut seen = std::collections::BTreeSet::new();
    // A slow disk takes half a minute for each.
    let limit = Duration::from_secs(300);
    node::wait_within(
        limit,
        Duration::from_millis(20),
        "three backups that were made",
        || {
            let kept = kept(&cluster).concat();
            // A new backup appears shortly before the oldest is pruned.
            assert!(kept.len() <= 3, "{kept:?}");
            seen.extend(kept);
            (seen.len() >= 3).then_some(())
        },
    );
    wait_until("the newest two", || {
        let kept = kept(&cluster).concat();
        let newest: Vec<_> = seen.iter().rev().take(1).collect();
        (kept.len() == 2 && kept.iter().max() >= newest.first().copied()).then_some(())
    });
}

/// These checks share one cluster to save time.
#[test]
fn help_examples_and_crd_descriptions_are_accurate() {
    let Some(cluster) = cluster(1, None) else {
        return;
    };
    with_the_gate_off_nothing_is_made(&cluster);
    the_examples_of_manifests_and_requests_work_as_they_are_printed(&cluster);
    the_examples_of_the_operators_help_work_as_they_are_printed(&cluster);
    the_custom_resources_explain_themselves(&cluster);
}

/// Checks the output of `kubectl explain` and the columns of `kubectl get`.
fn the_custom_resources_explain_themselves(cluster: &OperatorCluster) {
    let _operator = Operator::start(cluster, "a", &[]);
    // The operator of an example can have created it.
    wait_until("the default", || get(cluster, &["backup", "default"]));
    for (field, words) in [
        ("backup", "configures scheduled backups of etcd"),
        ("etcdbackup", "requests a single on-demand backup of etcd"),
        ("nodebackup", "the backups on one control-plane node"),
        ("backup.spec.etcd.schedule", "The backup schedule"),
        (
            "backup.spec.etcd.timeZone",
            "The IANA time zone in which the schedule is interpreted",
        ),
        (
            "backup.spec.etcd.pvcName",
            "PersistentVolumeClaim in which to store backups",
        ),
        (
            "backup.spec.etcd.retentionPolicy.retentionType",
            "ENUM: \"\" RetentionNumber RetentionSize",
        ),
        (
            "etcdbackup.spec.pvcName",
            "PersistentVolumeClaim in which to store the backup",
        ),
        (
            "nodebackup.status.lastVerified.revision",
            "The etcd revision of the backup",
        ),
        (
            "nodebackup.status.problem",
            "A human-readable description of the current problem",
        ),
    ] {
        let told = told(&cluster.kubectl(&["explain", field]));
        let told = told.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(told.contains(words), "{field}: {told}");
    }
    let columns = |kinds: &str| {
        let table = cluster.kubectl_ok(&["get", kinds]);
        table
            .lines()
            .next()
            .unwrap_or_default()
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
    };
    wait_until("a node that tells", || {
        get(cluster, &["nodebackup", "node-1"]).map(|_| ())
    });
    assert_eq!(
        columns("backups"),
        "NAME SCHEDULE ZONE RETENTION DEGRADED REASON EVALUATED AGE"
    );
    assert_eq!(
        columns("nodebackups"),
        "NAME VERIFIED REVISION KEPT MEMBER PROBLEM"
    );
}

fn with_the_gate_off_nothing_is_made(cluster: &OperatorCluster) {
    let operator = Operator::start(
        cluster,
        "a",
        &["--feature-gates", "AutomatedEtcdBackup=false"],
    );
    wait_until("its kinds", || {
        get(cluster, &["crd", "backups.config.openshift.io"]).map(|_| ())
    });
    std::thread::sleep(Duration::from_secs(3));
    assert!(get(cluster, &["backup", "default"]).is_none());
    assert!(get(cluster, &SET).is_none());
    assert!(!operator.log().contains("Backup/default was deleted"));
}

fn the_examples_of_the_operators_help_work_as_they_are_printed(cluster: &OperatorCluster) {
    let help = told(&node::lifeboat(&["operator", "--help"]));
    let bin = Path::new(env!("CARGO_BIN_EXE_etcd-lifeboat"))
        .parent()
        .unwrap();
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    for (number, line) in node::examples(&help).iter().enumerate() {
        let log = cluster.dir().join(format!("example-{number}.log"));
        let mut example = Command::new("sh");
        example
            .args(["-c", &format!("exec {line}")])
            .env("PATH", &path)
            .env("KUBECONFIG", &cluster.kubeconfig);
        let operator = Operator::spawn(example, log);
        wait_until(line, || {
            operator.log().contains("acquired the lease").then_some(())
        });
    }
}

fn the_examples_of_manifests_and_requests_work_as_they_are_printed(cluster: &OperatorCluster) {
    let operator = Operator::start(cluster, "a", &["--controllers=*,-default-backup"]);
    operator.wait_for("acquired the lease");
    cluster.apply(
        "apiVersion: v1
kind: PersistentVolume
metadata: {name: etcd-backups}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  storageClassName: ''
  hostPath: {path: /var/lib/etcd-backups}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: etcd-backups, namespace: etcd-lifeboat}
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: ''
  resources: {requests: {storage: 1Gi}}
",
    );
    let bin = Path::new(env!("CARGO_BIN_EXE_etcd-lifeboat"))
        .parent()
        .unwrap();
    let path = format!(
        "{}:{}",
        bin.display(),
        crate::support::cluster::path_with_plugin(cluster)
    );
    for subcommand in ["manifests", "request-backup"] {
        let help = told(&node::lifeboat(&[subcommand, "--help"]));
        for line in node::examples(&help) {
            let output = Command::new("sh")
                .args(["-c", &line])
                .env("PATH", &path)
                .env("KUBECONFIG", cluster.outside_kubeconfig())
                .env("XDG_STATE_HOME", cluster.dir().join("state"))
                .output()
                .unwrap();
            assert!(output.status.success(), "{line}: {}", told(&output));
        }
    }
}

#[test]
fn nothing_is_duplicated_alongside_the_openshift_operator() {
    let upstream = OpenShiftFlavor {
        upstream_backups: true,
    };
    let Some(cluster) = cluster(1, Some(upstream)) else {
        return;
    };
    let set = [
        "-n",
        "openshift-etcd",
        "daemonset",
        "backup-server-daemon-set",
    ];
    let (own, openshifts) = ("backups.lifeboat.etcd.io", "backups.config.openshift.io");
    cluster.apply("{apiVersion: config.openshift.io/v1alpha1, kind: Backup, metadata: {name: default}, spec: {etcd: {schedule: '@monthly'}}}");
    let original = get(&cluster, &[openshifts, "default"]).unwrap();
    let operator = Operator::start(&cluster, "a", &[]);
    let servers_use = |schedule: &str| {
        wait_until(schedule, || {
            let set = get(&cluster, &set)?;
            let args = set["spec"]["template"]["spec"]["containers"][0]["args"].to_string();
            args.contains(schedule).then_some(())
        });
    };
    servers_use("*/5 * * * *");
    let person = |args: &[&str]| {
        node::command(args)
            .env("KUBECONFIG", cluster.outside_kubeconfig())
            .output()
            .unwrap()
    };
    let output = wait_until("a status that is well", || {
        let output = person(&["status"]);
        (output.status.success() && told(&output).contains("fresh")).then_some(output)
    });
    assert!(!told(&output).contains("OpenShift"), "{}", told(&output));
    let fails = |command: &[&str], words: &str| {
        let output = person(command);
        assert_eq!(output.status.code(), Some(1), "{}", told(&output));
        assert!(told(&output).contains(words), "{}", told(&output));
    };
    // Requests use our own group, and nothing is written to OpenShift's.
    let requested = person(&["request-backup"]);
    assert!(requested.status.success(), "{}", told(&requested));
    let requests = get(&cluster, &["etcdbackups.operator.openshift.io"]).unwrap();
    assert_eq!(requests["items"].as_array().unwrap().len(), 0);
    fails(&["move-resources", "--back", "--yes"], "feature gate");
    let follow = "lifeboat.etcd.io/follow-openshift=true";
    let _ = cluster.kubectl_ok(&["annotate", own, "default", follow]);
    servers_use("@monthly");
    assert_eq!(get(&cluster, &[openshifts, "default"]), Some(original));
    drop(operator);
    // Where the control plane is hosted elsewhere there is no etcd to back up.
    let _ = cluster.kubectl_ok(&["delete", own, "default"]);
    let hosted = r#"{"status":{"controlPlaneTopology":"External"}}"#;
    let _ = cluster.kubectl_ok(&[
        "patch",
        "infrastructure",
        "cluster",
        "--subresource=status",
        "--type=merge",
        "-p",
        hosted,
    ]);
    wait_until("the servers to go", || {
        get(&cluster, &set).is_none().then_some(())
    });
    let hosted = Operator::start(&cluster, "hosted", &[]);
    wait_until("that to be told", || {
        hosted
            .log()
            .contains("backups are disabled: this cluster's control plane")
            .then_some(())
    });
    std::thread::sleep(Duration::from_secs(2));
    assert!(get(&cluster, &set).is_none() && get(&cluster, &[own, "default"]).is_none());
    fails(&["status"], "control plane is hosted externally");
}

#[test]
fn of_two_operators_one_works_and_the_other_takes_over() {
    let Some(mut cluster) = cluster(1, None) else {
        return;
    };
    let first = Operator::start(&cluster, "first", &[]);
    wait_until("the lease", || {
        first.log().contains("acquired the lease").then_some(())
    });
    let second = Operator::start(&cluster, "second", &[]);
    wait_until("the default", || {
        get(&cluster, &["backup", "default"]).map(|_| ())
    });
    assert!(!second.log().contains("acquired the lease"));
    // The standby replaces a frozen leader, which must exit without writing when it resumes.
    first.disable_restarts();
    first.signal("-STOP");
    wait_until("the other to take over", || {
        second.log().contains("acquired the lease").then_some(())
    });
    // A request that arrives meanwhile runs exactly once.
    cluster.apply("{apiVersion: operator.openshift.io/v1alpha1, kind: EtcdBackup, metadata: {name: once}, spec: {}}");
    wait_until("a Job", || {
        let jobs = get(&cluster, &["-n", cluster.namespace, "jobs"])?;
        (!jobs["items"].as_array()?.is_empty()).then_some(())
    });
    first.signal("-CONT");
    let ended = wait_until("the first one's end", || first.exit_status());
    assert_eq!(ended.code(), Some(1));
    assert!(first.log().contains("lost the lease"), "{}", first.log());
    wait_until("what was asked for", || {
        let (holds, ..) = condition(&cluster, &["etcdbackup", "once"], "BackupCompleted")?;
        holds.then_some(())
    });
    let jobs = get(&cluster, &["-n", cluster.namespace, "jobs"]).unwrap();
    assert_eq!(jobs["items"].as_array().unwrap().len(), 1);
    // A leader that cannot reach the API server also exits, before another can take over.
    second.disable_restarts();
    cluster.fault(ClusterFault::Cut, "outside").unwrap();
    let ended = wait_until("the second one's end", || second.exit_status());
    assert_eq!(ended.code(), Some(1));
    assert!(
        second.log().contains("renewal failed for 10s"),
        "{}",
        second.log()
    );
    cluster.fault(ClusterFault::Heal, "outside").unwrap();
    // On SIGTERM the leader releases the Lease, so that the next one need not wait.
    let third = Operator::start(&cluster, "third", &[]);
    third.wait_for("acquired the lease");
    let fourth = Operator::start(&cluster, "fourth", &[]);
    fourth.wait_for("started as");
    third.signal("-TERM");
    let ended = wait_until("the third one's end", || third.exit_status());
    assert_eq!(ended.code(), Some(0));
    assert!(
        third.log().contains("released the lease"),
        "{}",
        third.log()
    );
    fourth.wait_for("acquired the lease");
    // The backup servers keep running throughout.
    let set = get(&cluster, &SET).unwrap();
    assert_eq!(set["status"]["numberReady"], 1);
}
