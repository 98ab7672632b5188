//! Tests `kubectl lifeboat ui` against a real API server and etcd.

use crate::support::cluster::{OperatorCluster, cluster, get, path_with_plugin};
use crate::support::node::{told, wait_until};
use crate::support::operator::Operator;
use std::path::Path;
use std::process::Command;
use test_support::kubernetes::binaries;
use test_support::kubernetes::faults::ClusterFault;
use test_support::web_ui::{RunningUi, require_browser_test};

fn backed_up_cluster(nodes: usize) -> Option<(OperatorCluster, Operator)> {
    binaries::require_tool(binaries::STREAMS)?;
    let cluster = cluster(nodes, None)?;
    let operator = Operator::start_yearly(&cluster);
    for node in cluster.nodes() {
        wait_until("a backup", || {
            get(&cluster, &["nodebackup", &node.name])?["status"]
                .get("lastVerified")
                .cloned()
        });
    }
    Some((cluster, operator))
}

fn command(cluster: &OperatorCluster, kubeconfig: &Path, program: &str) -> Command {
    let mut command = Command::new(program);
    command
        .env("PATH", path_with_plugin(cluster))
        .env("KUBECONFIG", kubeconfig)
        .env("XDG_STATE_HOME", cluster.dir());
    command
}

#[test]
fn incident_is_investigated_and_undone_in_a_browser() {
    let Some(script) = require_browser_test() else {
        return;
    };
    let Some((cluster, _operator)) = backed_up_cluster(1) else {
        return;
    };
    let output = command(&cluster, &cluster.outside_kubeconfig(), "node")
        .arg(script)
        .arg("etcd has only 1 voting member")
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", told(&output));
}

#[test]
fn verdict_follows_the_members_and_history_follows_a_healthy_node() {
    let Some((mut cluster, _operator)) = backed_up_cluster(3) else {
        return;
    };
    let start = |kubeconfig: &Path| {
        RunningUi::start(command(&cluster, kubeconfig, "kubectl-lifeboat").arg("ui"))
    };
    let ui = start(&cluster.outside_kubeconfig());
    ui.wait_for("/?wait=1", "Yes:");

    for line in [
        "create serviceaccount viewer",
        "create clusterrole viewer --verb=list --resource=*.*",
        "create clusterrolebinding viewer --clusterrole=viewer --serviceaccount=default:viewer",
    ] {
        let _ = cluster.kubectl_ok(&Vec::from_iter(line.split(' ')));
    }
    let viewer = start(&cluster.account_kubeconfig("default", "viewer"));
    viewer.wait_for("/changes", "History requires the pods/exec permission");
    let overview = viewer.wait_for("/?wait=1", "You do not have the pods/exec permission");
    assert!(
        overview.contains("Enough space") && overview.matches("Fresh<").count() == 3,
        "{overview}"
    );

    let page = ui.wait_for("/objects", "Change log of ");
    let node = page
        .split("Change log of ")
        .nth(1)
        .unwrap()
        .split(',')
        .next()
        .unwrap();
    cluster
        .fault(ClusterFault::Stop, &format!("etcd/{node}"))
        .unwrap();
    assert!(!ui.get("/?wait=1").contains("Yes:"));
    ui.wait_for("/?wait=1", &format!("{node} is not confirmed healthy"));
    cluster.apply("{apiVersion: v1, kind: ConfigMap, metadata: {name: written-later}}");
    ui.wait_for("/changes", "written-later");
    cluster
        .fault(ClusterFault::Start, &format!("etcd/{node}"))
        .unwrap();
    ui.wait_for("/?wait=1", "Yes:");
}

#[test]
fn outdated_crd_hides_only_the_field_that_it_lacks() {
    let Some((cluster, operator)) = backed_up_cluster(1) else {
        return;
    };
    // The operator would update the CRD again.
    drop(operator);
    let field = "/spec/versions/0/schema/openAPIV3Schema/properties/status/properties/etcd";
    let patch = serde_json::json!([{"op": "remove", "path": field}]).to_string();
    let _ = cluster.kubectl_ok(&[
        "patch",
        "crd",
        "nodebackups.lifeboat.etcd.io",
        "--type=json",
        "-p",
        &patch,
    ]);
    let _ = cluster.kubectl_ok(&[
        "delete",
        "nodebackups,pods",
        "--all",
        "-n",
        cluster.namespace,
    ]);
    wait_until("a backup and a recovery point", || {
        let status = get(&cluster, &["nodebackup", &cluster.nodes()[0].name])?["status"].clone();
        status
            .get("lastVerified")
            .and(status.get("recoveryPoint"))
            .cloned()
    });
    let ui = RunningUi::start(
        command(&cluster, &cluster.outside_kubeconfig(), "kubectl-lifeboat").arg("ui"),
    );
    ui.wait_for("/?wait=1", "up-to-date backup servers and CRDs");
}
