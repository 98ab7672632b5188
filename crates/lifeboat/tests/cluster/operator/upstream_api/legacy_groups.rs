//! Tests that `Backup`s in OpenShift's API groups keep their settings when OpenShift changes those
//! groups.

use crate::operator::upstream_api::run_as_admin;
use crate::support::cluster::{
    IMAGE, OperatorCluster, bare_cluster, cluster, get, kept, kubectl_lifeboat, manifests,
};
use crate::support::node::{told, wait_until};
use crate::support::operator::Operator;
use cluster_api::api_group::ApiGroup;
use cluster_api::resources::crds;
use rstest::rstest;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::process::Output;
use test_support::kubernetes::crd::{any_fields, crd};
use test_support::kubernetes::openshift::OpenShiftFlavor;

const OWN: &str = "backups.lifeboat.etcd.io";
const LEGACY: &str = "backups.config.openshift.io";
const LEGACY_REQUESTS: &str = "etcdbackups.operator.openshift.io";
const UPDATER: &str = "--field-manager=cluster-version-operator";
const SETTINGS: [&str; 4] = [
    "--schedule=@yearly",
    "--timezone=Europe/Berlin",
    "--max-number-of-backups=40",
    "--keep-daily=30",
];

fn send(cluster: &OperatorCluster, command: &[&str], object: &Value) -> Output {
    let path = cluster.dir().join("object.json");
    std::fs::write(&path, object.to_string()).unwrap();
    cluster.kubectl(&[command, &["-f", path.to_str().unwrap()]].concat())
}

#[track_caller]
fn succeeds(output: Output) -> String {
    assert!(output.status.success(), "{}", told(&output));
    told(&output)
}

/// Creates the CRDs as earlier operators did, and `Backup`s with settings other than the defaults.
fn create_legacy_objects(cluster: &OperatorCluster) {
    for crd in &crds(ApiGroup::OpenShift)[..2] {
        let mut crd = json!(crd);
        crd["metadata"]["labels"] = json!({"app.kubernetes.io/managed-by": "etcd-lifeboat"});
        let create = ["create", "--field-manager=etcd-lifeboat-operator"];
        succeeds(send(cluster, &create, &crd));
    }
    let _ = cluster.kubectl_ok(&["wait", "--for=condition=Established", "crd", "--all"]);
    cluster.apply(
        "apiVersion: config.openshift.io/v1alpha1
kind: Backup
metadata: {name: default, annotations: {lifeboat.etcd.io/keep-daily: '30'}}
spec:
  etcd:
    schedule: '@yearly'
    timeZone: Europe/Berlin
    retentionPolicy: {retentionType: RetentionNumber, retentionNumber: {maxNumberOfBackups: 40}}
---
apiVersion: config.openshift.io/v1alpha1
kind: Backup
metadata: {name: monthly}
spec: {etcd: {schedule: '@monthly'}}
",
    );
}

/// Waits until the workloads belong to the `Backup`s of this CRD. Whenever the backup servers
/// exist meanwhile, they must have their settings.
#[track_caller]
fn assert_settings_in_effect(cluster: &OperatorCluster, crd: &str) {
    let workload = |kind, name| get(cluster, &["-n", cluster.namespace, kind, name]);
    wait_until("the workloads of these Backups", || {
        let servers = workload("daemonset", "backup-server-daemon-set")?;
        let args = servers["spec"]["template"]["spec"]["containers"][0]["args"].to_string();
        assert!(SETTINGS.iter().all(|flag| args.contains(flag)), "{args}");
        let monthly = workload("cronjob", "monthly")?;
        assert_eq!(monthly["spec"]["schedule"], "@monthly");
        for (name, workload) in [("default", servers), ("monthly", monthly)] {
            let backup = get(cluster, &[crd, name])?;
            let owners = workload["metadata"]["ownerReferences"].as_array()?;
            let is_owned = owners.len() == 1 && owners[0]["uid"] == backup["metadata"]["uid"];
            is_owned.then_some(())?;
        }
        Some(())
    });
}

/// Applies a CRD of `EtcdBackup` with only version v1 as OpenShift's updater does: it replaces the
/// spec of an existing CRD, or else creates one (`lib/resourceapply/apiext.go`).
fn try_update_to_v1(cluster: &OperatorCluster) -> Output {
    let required = crd("operator.openshift.io/v1", "EtcdBackup", any_fields());
    let Some(mut existing) = get(cluster, &["crd", LEGACY_REQUESTS]) else {
        return send(cluster, &["create", UPDATER, "--dry-run=server"], &required);
    };
    existing["spec"] = required["spec"].clone();
    send(
        cluster,
        &["replace", UPDATER, "--dry-run=server"],
        &existing,
    )
}

/// Creates and changes legacy `Backup`s until the API server refuses that. Returns the names that
/// it has accepted, and the last schedule of the first of them.
fn write_until_refused(
    cluster: &OperatorCluster,
    is_over: impl Fn() -> bool,
) -> (Vec<String>, String) {
    let (mut names, mut schedule) = (Vec::new(), String::new());
    for number in 0.. {
        let (name, next) = (format!("late-{number}"), format!("{} 0 1 1 *", number % 60));
        let backup = |name: &str| {
            json!({"apiVersion": "config.openshift.io/v1alpha1", "kind": "Backup",
                "metadata": {"name": name}, "spec": {"etcd": {"schedule": next}}})
        };
        let created = send(cluster, &["create"], &backup(&name));
        if !created.status.success() {
            assert!(
                told(&created).contains("is being moved"),
                "{}",
                told(&created)
            );
            let annotate = [
                "annotate",
                LEGACY,
                "default",
                "lifeboat.etcd.io/keep-daily-",
            ];
            assert!(!cluster.kubectl(&annotate).status.success());
            break;
        }
        names.push(name);
        let changed = send(cluster, &["replace"], &backup("late-0"));
        if number == 0 || changed.status.success() {
            schedule = next;
        }
        if is_over() {
            break;
        }
    }
    (names, schedule)
}

fn upgrade_risks(cluster: &OperatorCluster) -> (bool, BTreeSet<String>) {
    let status = told(&run_as_admin(cluster, &["status"]));
    let answer = kubectl_lifeboat(cluster, &["upgrade-check", "--output=json"]);
    let answer: Value = serde_json::from_slice(&answer.stdout).unwrap_or_default();
    let findings = answer["findings"].as_array().into_iter().flatten();
    let subjects = findings
        .filter(|finding| finding["check"] == "legacy-crds")
        .map(|finding| finding["subject"].as_str().unwrap().to_string());
    (
        status.contains("can block an OpenShift upgrade"),
        subjects.collect(),
    )
}

#[test]
fn move_unblocks_the_openshift_upgrade_and_keeps_settings() {
    let Some(mut cluster) = bare_cluster(1, Some(OpenShiftFlavor::default())) else {
        return;
    };
    cluster.may_be_refused = true;
    create_legacy_objects(&cluster);
    cluster.apply(&manifests(IMAGE, &["--openshift"]));
    assert_settings_in_effect(&cluster, LEGACY);
    wait_until("a backup", || (!kept(&cluster)[0].is_empty()).then_some(()));
    let refused = told(&try_update_to_v1(&cluster));
    assert!(refused.contains("status.storedVersions[0]"), "{refused}");
    let both = BTreeSet::from([LEGACY, LEGACY_REQUESTS].map(String::from));
    wait_until("both warnings", || {
        (upgrade_risks(&cluster) == (true, both.clone())).then_some(())
    });

    // No write that the API server accepts during the move is lost.
    let (names, schedule) = std::thread::scope(|scope| {
        let moving = scope.spawn(|| run_as_admin(&cluster, &["move-resources", "--yes"]));
        let written = write_until_refused(&cluster, || moving.is_finished());
        succeeds(moving.join().unwrap());
        written
    });
    let copies = cluster.kubectl_ok(&["get", OWN, "-o", "name"]);
    assert_eq!(copies.lines().count(), names.len() + 2, "{copies}");
    let changed = get(&cluster, &[OWN, "late-0"]).unwrap();
    assert_eq!(changed["spec"]["etcd"]["schedule"], *schedule);
    let mut delete = vec!["delete", OWN];
    delete.extend(names.iter().map(String::as_str));
    let _ = cluster.kubectl_ok(&delete);
    assert_settings_in_effect(&cluster, OWN);
    for name in &both {
        assert!(get(&cluster, &["crd", name]).is_none(), "{name}");
    }
    succeeds(try_update_to_v1(&cluster));
    wait_until("the end of both warnings", || {
        (upgrade_risks(&cluster) == (false, BTreeSet::new())).then_some(())
    });

    let moved = succeeds(run_as_admin(
        &cluster,
        &["move-resources", "--back", "--yes"],
    ));
    assert!(moved.contains("can block an OpenShift upgrade"), "{moved}");
    assert_settings_in_effect(&cluster, LEGACY);
    wait_until("the garbage collector", || {
        cluster
            .kubectl_ok(&["get", OWN, "-o", "name"])
            .is_empty()
            .then_some(())
    });

    // An object that has had no effect must not replace the settings in effect.
    cluster.apply("{apiVersion: lifeboat.etcd.io/v1alpha1, kind: Backup, metadata: {name: default}, spec: {etcd: {}}}");
    // OpenShift adopts the CRD of Backup, which keeps our label, and turns its feature gate on.
    let adopt = r#"{"spec":{"names":{"categories":["openshift"]}}}"#;
    let _ = cluster.kubectl_ok(&["patch", "crd", LEGACY, UPDATER, "--type=merge", "-p", adopt]);
    let gate = r#"{"status":{"featureGates":[{"enabled":[{"name":"AutomatedEtcdBackup"}]}]}}"#;
    let patch = ["patch", "featuregate", "cluster", "--subresource=status"];
    let _ = cluster.kubectl_ok(&[&patch[..], &["--type=merge", "-p", gate]].concat());
    assert_settings_in_effect(&cluster, OWN);
    succeeds(run_as_admin(&cluster, &["request-backup"]));
    // OpenShift's Backup/default is still followed.
    let _ = cluster.kubectl_ok(&[
        "annotate",
        LEGACY,
        "default",
        "lifeboat.etcd.io/keep-hourly=7",
    ]);
    wait_until("the followed annotation", || {
        let annotations = get(&cluster, &[OWN, "default"])?["metadata"]["annotations"].take();
        (annotations["lifeboat.etcd.io/keep-hourly"] == "7").then_some(())
    });
    let planned = succeeds(run_as_admin(&cluster, &["move-resources", "--dry-run"]));
    for words in [
        format!(
            "the CRD {LEGACY} is managed by \"cluster-version-operator\", so it and its objects \
             will not be deleted"
        ),
        format!("CRD {LEGACY_REQUESTS} will be deleted"),
    ] {
        assert!(planned.contains(&words), "{planned}");
    }
    succeeds(run_as_admin(&cluster, &["move-resources", "--yes"]));
    assert!(get(&cluster, &[LEGACY, "default"]).is_some());
    succeeds(try_update_to_v1(&cluster));
    let _ = cluster.kubectl_ok(&["delete", "crd", LEGACY]);
    wait_until("that it no longer follows", || {
        let annotations = get(&cluster, &[OWN, "default"])?["metadata"]["annotations"].take();
        annotations["lifeboat.etcd.io/follow-openshift"]
            .is_null()
            .then_some(())
    });
    assert_settings_in_effect(&cluster, OWN);
}

#[rstest]
#[case::openshift_removes_it(Some(OpenShiftFlavor::default()))]
#[case::another_owner_replaces_it(None)]
fn the_settings_outlive_the_crd_of_backup_and_a_restart(
    #[case] openshift: Option<OpenShiftFlavor>,
) {
    let Some(cluster) = cluster(1, openshift) else {
        return;
    };
    create_legacy_objects(&cluster);
    let operator = Operator::start(&cluster, "a", &[]);
    assert_settings_in_effect(&cluster, LEGACY);
    wait_until("the saved settings", || {
        let map = [
            "-n",
            cluster.namespace,
            "configmap",
            "etcd-lifeboat-default-backup",
        ];
        let saved = get(&cluster, &map)?["data"]["backups"].to_string();
        saved.contains("@monthly").then_some(())
    });
    let _ = cluster.kubectl_ok(&["delete", "crd", LEGACY]);
    if openshift.is_none() {
        let schema = json!({"type": "object", "properties": {"spec": {"type": "object"}}});
        let other = crd("config.openshift.io/v1alpha1", "Backup", schema);
        succeeds(send(&cluster, &["create"], &other));
    }
    let ended = wait_until("its end", || operator.exit_status());
    assert_eq!(ended.code(), Some(1));
    let _operator = Operator::start(&cluster, "a", &[]);
    assert_settings_in_effect(&cluster, OWN);
    assert_eq!(
        get(&cluster, &["crd", LEGACY]).is_some(),
        openshift.is_none()
    );
    assert!(get(&cluster, &[LEGACY, "default"]).is_none());
}
