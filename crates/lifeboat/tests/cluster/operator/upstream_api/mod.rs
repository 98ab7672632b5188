//! Tests that the operator copes with CRDs that have our names, group and version but other fields,
//! as a later OpenShift may install them. The API server would silently drop the fields that we
//! write.

mod legacy_groups;

use crate::support::cluster::{
    IDLE_PERIOD, OperatorCluster, cluster, condition, degraded, get, kept,
};
use crate::support::node;
use crate::support::node::{told, wait_until, wait_until_stable};
use crate::support::operator::Operator;
use serde_json::{Value, json};
use test_support::kubernetes::crd::crd;

/// Returns `EtcdBackup` as openshift/enhancements#2035 reshapes it, with `storage` instead of a
/// PersistentVolumeClaim. The proposal also adds `EtcdBackupPolicy`.
fn etcd_backup() -> String {
    let text = json!({"type": "string"});
    let schema = json!({"type": "object", "properties": {
        "spec": {"type": "object", "properties": {
            "storage": {"type": "object", "properties": {"type": text}},
        }},
        "status": {"type": "object", "properties": {"phase": text}},
    }});
    crd("operator.openshift.io/v1alpha1", "EtcdBackup", schema).to_string()
}

/// Counts the events with this reason that concern a CRD.
fn events(cluster: &OperatorCluster, reason: &str) -> usize {
    let events = get(cluster, &["-n", "default", "events"]).unwrap();
    let events = events["items"].as_array().unwrap().clone();
    let of_crds = |event: &&Value| {
        event["reason"] == reason && event["involvedObject"]["kind"] == "CustomResourceDefinition"
    };
    events.iter().filter(of_crds).count()
}

/// Counts the operator's write requests.
fn writes(cluster: &OperatorCluster) -> usize {
    let asked = cluster.audit_events(cluster.namespace, "etcd-lifeboat-operator");
    let is_write = |event: &&Value| {
        let verb = event["verb"].as_str().unwrap_or_default();
        let resource = event["objectRef"]["resource"].as_str().unwrap_or_default();
        ["create", "patch", "update", "delete"].contains(&verb)
            && !["leases", "selfsubjectreviews"].contains(&resource)
    };
    asked.iter().filter(is_write).count()
}

fn run_as_admin(cluster: &OperatorCluster, args: &[&str]) -> std::process::Output {
    node::command(args)
        .env("KUBECONFIG", cluster.outside_kubeconfig())
        .output()
        .unwrap()
}

#[test]
fn incompatible_etcdbackup_crd_falls_back_to_jobs() {
    let Some(cluster) = cluster(2, None) else {
        return;
    };
    cluster.apply(&etcd_backup());
    let operator = Operator::start(&cluster, "a", &[]);
    wait_until("backups of each node", || {
        get(&cluster, &["backup", "default"])?;
        let patch = r#"{"spec":{"etcd":{"schedule":"@yearly"}}}"#;
        let _ = cluster.kubectl(&["patch", "backup", "default", "--type=merge", "-p", patch]);
        kept(&cluster)
            .iter()
            .all(|kept| !kept.is_empty())
            .then_some(())
    });
    let (_, message) = wait_until("the condition", || {
        let (holds, reason, message) =
            condition(&cluster, &["backup", "default"], "ApiNotSupported")?;
        holds.then_some((reason, message))
    });
    assert!(
        message.contains("etcdbackups.operator.openshift.io"),
        "{message}"
    );
    assert!(
        message.contains("spec.pvcName field is missing"),
        "{message}"
    );
    wait_until("that the default is well", || {
        let (holds, ..) = condition(&cluster, &["backup", "default"], "Degraded")?;
        (!holds && !degraded(&cluster, "default")?.0).then_some(())
    });
    // Another Backup would need requests.
    cluster.apply(
        "apiVersion: config.openshift.io/v1alpha1\nkind: Backup\nmetadata: {name: weekly}\nspec: {etcd: {schedule: '@weekly'}}\n",
    );
    let message = wait_until("that it cannot be", || {
        let (holds, message) = degraded(&cluster, "weekly")?;
        holds.then_some(message)
    });
    assert!(
        message.contains("scheduled backups cannot run"),
        "{message}"
    );

    // The freshness controller writes its conditions independently of the ones above.
    wait_until("the freshness of both Backups", || {
        condition(&cluster, &["backup", "weekly"], "Degraded")?;
        let (_, reason, _) = condition(&cluster, &["backup", "default"], "Degraded")?;
        (reason == "AsExpected").then_some(())
    });

    // The operator does not keep retrying, and reports the problem once.
    wait_until_stable("the last write", IDLE_PERIOD, || writes(&cluster));
    assert_eq!(events(&cluster, "ApiNotSupported"), 1);
    let log = operator.log();
    let lines = log.lines().filter(|line| {
        line.contains("spec.pvcName field is missing") && line.contains("ignore all other Backup")
    });
    assert_eq!(lines.count(), 1, "{log}");
    assert!(
        operator
            .get("/metrics")
            .1
            .contains("etcd_lifeboat_operator_unsupported_crds 1")
    );

    // A request is a Job on each node.
    let before = kept(&cluster);
    let asked = run_as_admin(&cluster, &["request-backup"]);
    assert!(asked.status.success(), "{}", told(&asked));
    assert!(
        told(&asked).contains("creating backup Jobs directly instead"),
        "{}",
        told(&asked)
    );
    assert!(
        told(&asked).contains("backup completed and verified on 2/2 nodes"),
        "{}",
        told(&asked)
    );
    let after = kept(&cluster);
    assert!(
        before
            .iter()
            .zip(&after)
            .all(|(before, after)| after.len() == before.len() + 1)
    );
    let one = run_as_admin(
        &cluster,
        &["request-backup", "--node", &cluster.nodes()[0].name],
    );
    assert!(
        told(&one).contains("verified on 1/1 nodes"),
        "{}",
        told(&one)
    );
    let none = run_as_admin(&cluster, &["request-backup", "--pvc-name", "x"]);
    assert_eq!(none.status.code(), Some(1));
    assert!(told(&none).contains("omit --pvc-name"), "{}", told(&none));
    let requests = get(&cluster, &["etcdbackups"]).unwrap();
    assert!(requests["items"].as_array().unwrap().is_empty());

    // Once the foreign CRD is deleted, the operator restarts and the condition clears.
    let _ = cluster.kubectl_ok(&["delete", "crd", "etcdbackups.operator.openshift.io"]);
    let ended = wait_until("its end", || operator.exit_status());
    assert_eq!(ended.code(), Some(1));
    let _operator = Operator::start(&cluster, "b", &[]);
    wait_until("the end of the condition", || {
        let (holds, ..) = condition(&cluster, &["backup", "default"], "ApiNotSupported")?;
        (!holds).then_some(())
    });
    wait_until("that the other one is well", || {
        (!degraded(&cluster, "weekly")?.0).then_some(())
    });
}
