//! Tests that names chosen by a tenant cannot inject shell code into the commands that `restore`
//! recommends.

use super::{ok, wait_for_a_new_backup};
use crate::support::cluster::OperatorCluster;
use serde_json::json;
use std::process::Command;

/// The API server accepts any text as the name of a Secret in a volume.
const NAMES: [&str; 4] = ["a$(injected)", "b&&injected", "c'';injected", "d;injected"];

pub(crate) fn advice_passes_them_to_kubectl_unchanged(cluster: &OperatorCluster) {
    let volumes = NAMES.iter().enumerate();
    let volumes =
        volumes.map(|(at, name)| json!({"name": format!("v{at}"), "secret": {"secretName": name}}));
    let labels = json!({"app": "tenant"});
    let pod = json!({"containers": [{"name": "app", "image": "app:1"}], "volumes": Vec::from_iter(volumes)});
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": "tenant", "namespace": "shop"},
        "spec": {
            "replicas": 0, "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
    });
    cluster.apply(&deployment.to_string());
    wait_for_a_new_backup(cluster);
    let _ = cluster.kubectl_ok(&["-n", "shop", "delete", "deployment", "tenant"]);
    let plan = ok(cluster, &["put-back", "deployment/tenant", "-n", "shop"]);
    let advice = plan.lines().find_map(|line| line.split_once(" first: "));
    let (_, command) = advice.unwrap_or_else(|| panic!("no advice in {plan}"));

    // The advice has no connection flags, so the plan warns if this command had any.
    const WARNING: &str = "use your current kubectl context";
    assert!(!plan.contains(WARNING), "{plan}");
    let kubeconfig = format!("--kubeconfig={}", cluster.outside_kubeconfig().display());
    let restore = ["restore", "deployment/tenant", "-n", "shop", &kubeconfig];
    let plan_with_flag = ok(cluster, &restore);
    assert!(plan_with_flag.contains(WARNING), "{plan_with_flag}");

    let functions = r#"kubectl() { printf '%s\n' "$@"; }; injected() { echo INJECTED; }"#;
    let secrets = NAMES.map(|name| format!("secret/{name}")).join("\n");
    for shell in ["sh", "bash"] {
        let script = format!("{functions}\n{command}");
        let output = Command::new(shell).args(["-c", &script]).output().unwrap();
        assert_eq!(
            String::from_utf8_lossy(&output.stdout),
            format!("lifeboat\nrestore\n{secrets}\n-n\nshop\n"),
            "{shell}: {command}"
        );
    }
}
