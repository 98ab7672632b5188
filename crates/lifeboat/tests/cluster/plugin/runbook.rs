//! Tests that the printable runbook describes a real cluster, escapes untrusted node data, and is
//! reported when it is out of date.

use crate::support::cluster::{OperatorCluster, cluster};
use crate::support::node::told;
use serde_json::Value;
use std::path::Path;
use std::process::{Command, Output};

fn lifeboat(kubeconfig: &Path, args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_etcd-lifeboat"))
        .args(args)
        .env("KUBECONFIG", kubeconfig)
        .output()
        .unwrap()
}

fn text(output: &Output) -> String {
    assert!(output.status.success(), "{}", told(output));
    String::from_utf8(output.stdout.clone()).unwrap()
}

/// Returns the exit code of `status` and its `runbook` field.
fn remembered(cluster: &OperatorCluster) -> (Option<i32>, Value) {
    let status = lifeboat(
        &cluster.outside_kubeconfig(),
        &["status", "--output", "json"],
    );
    let json: Value = serde_json::from_slice(&status.stdout).unwrap();
    (status.status.code(), json["runbook"].clone())
}

#[test]
fn runbook_is_generated_and_reported_when_outdated() {
    let Some(mut cluster) = cluster(3, None) else {
        return;
    };
    let admin = cluster.outside_kubeconfig();
    let (code, none) = remembered(&cluster);
    assert_eq!(none, Value::Null);

    // The runbook is printed even without permission to record that in the cluster.
    cluster.may_be_refused = true;
    let reader = lifeboat(&cluster.kubeconfig.clone(), &["runbook"]);
    let complaint = String::from_utf8_lossy(&reader.stderr).into_owned();
    assert!(text(&reader).contains("## Control-plane nodes"));
    assert!(
        complaint.contains("the runbook was generated"),
        "{complaint}"
    );
    assert_eq!(remembered(&cluster).1, Value::Null);

    let page = text(&lifeboat(&admin, &["runbook"]));
    let nodes: Vec<_> = cluster
        .nodes()
        .iter()
        .map(|node| node.name.clone())
        .collect();
    for name in &nodes {
        assert!(page.contains(&format!("| {name} | ")), "{name}: {page}");
    }
    let without = format!(
        "cluster-restore --newest --without {},{}\n",
        nodes[1], nodes[2]
    );
    assert!(page.contains(&without), "{without}: {page}");
    // etcd-lifeboat accepts each command in the runbook.
    let own = page.lines().map(str::trim);
    let own = own.filter_map(|line| line.strip_prefix("etcd-lifeboat "));
    let mut count = 0;
    for line in own {
        let words = line.split('#').next().unwrap().split_whitespace();
        let words: Vec<_> = words.chain(["--help"]).collect();
        text(&lifeboat(&admin, &words));
        count += 1;
    }
    assert!(count > 10, "{page}");
    let (same_code, runbook) = remembered(&cluster);
    assert_eq!(same_code, code, "the exit code does not depend on it");
    assert_eq!(runbook["changes"], serde_json::json!([]), "{runbook}");

    // Anyone who can register a node controls its addresses and annotations.
    cluster.apply(
        "{apiVersion: v1, kind: Node, metadata: {name: evil, labels: {node-role.kubernetes.io/control-plane: ''}, annotations: {a: '<script>'}}}",
    );
    let evil = "10.0.0.9 | <script>alert(1)</script>";
    let patch = serde_json::json!({"status": {"addresses": [{"type": "InternalIP", "address": evil}],
        "nodeInfo": {"osImage": "```\n# <script>"}}});
    let _ = cluster.kubectl_ok(&[
        "patch",
        "node",
        "evil",
        "--subresource=status",
        "--type=merge",
        "-p",
        &patch.to_string(),
    ]);
    assert_eq!(
        remembered(&cluster).1["changes"],
        serde_json::json!(["evil was added"])
    );
    let status = lifeboat(&admin, &["status"]);
    let said = told(&status);
    assert!(said.contains("out of date (evil was added)"), "{said}");
    let page = text(&lifeboat(&admin, &["runbook", "--output", "html"]));
    assert!(
        page.contains("<td>evil</td>") && !page.contains("<script"),
        "{page}"
    );
    assert_eq!(remembered(&cluster).1["changes"], serde_json::json!([]));
}
