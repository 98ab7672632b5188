//! Tests that `upgrade-check` finds upgrade blockers on a real API server, and that the commands
//! that it prints fix them.

use crate::support::cluster::{OperatorCluster, cluster, get, kubectl_lifeboat};
use crate::support::manual::{blocks, page};
use crate::support::node::{told, wait_until};
use crate::support::operator::Operator;
use serde_json::{Value, json};
use std::process::Command;

/// A webhook that keeps an API server from starting, and an object in the CRD's new version.
const FAULTS: &str = "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: guard}
webhooks:
- name: guard.example.com
  clientConfig: {service: {namespace: default, name: gone}}
  rules: [{apiGroups: [rbac.authorization.k8s.io], apiVersions: ['*'], resources: [clusterroles], operations: [CREATE]}]
  sideEffects: None
  admissionReviewVersions: [v1]
---
apiVersion: example.com/v1
kind: Widget
metadata: {name: new, namespace: default}
";

fn crd(versions: &[&str]) -> String {
    let mut text = String::from(
        "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, singular: widget, kind: Widget}
  versions:
",
    );
    for version in versions {
        let is_stored = Some(version) == versions.last();
        text += &format!(
            "  - {{name: {version}, served: true, storage: {is_stored}, schema: {{openAPIV3Schema: {{type: object, x-kubernetes-preserve-unknown-fields: true}}}}}}\n"
        );
    }
    text
}

/// Returns the JSON report of `upgrade-check` and its exit code.
fn check(cluster: &OperatorCluster, more: &[&str]) -> (Value, i32) {
    let flags = [&["upgrade-check", "--output=json"], more].concat();
    let output = kubectl_lifeboat(cluster, &flags);
    let answer = serde_json::from_slice(&output.stdout);
    let answer = answer.unwrap_or_else(|_| panic!("{}", told(&output)));
    (answer, output.status.code().unwrap())
}

fn checks(answer: &Value) -> Vec<&str> {
    let findings = answer["findings"].as_array().unwrap();
    findings
        .iter()
        .map(|one| one["check"].as_str().unwrap())
        .collect()
}

/// Runs a command as it is printed.
fn run(cluster: &OperatorCluster, command: &str) {
    let kubectl = test_support::kubernetes::binaries::require()
        .unwrap()
        .program("kubectl");
    let path = format!(
        "{}:{}",
        kubectl.parent().unwrap().display(),
        std::env::var("PATH").unwrap()
    );
    let output = Command::new("sh")
        .args(["-c", &format!("set -e; {command}")])
        .env("PATH", path)
        .env("KUBECONFIG", cluster.outside_kubeconfig())
        .output()
        .unwrap();
    assert!(output.status.success(), "{command}: {}", told(&output));
}

#[test]
fn what_breaks_an_upgrade_is_found_and_mended_by_the_printed_commands() {
    let Some(cluster) = cluster(2, None) else {
        return;
    };
    let _operator = Operator::start(&cluster, "a", &[]);
    wait_until("backups", || {
        let reports = get(&cluster, &["nodebackups"])?;
        let reports = reports["items"].as_array()?;
        let mut verified = reports
            .iter()
            .map(|one| one["status"]["lastVerified"].is_object());
        (reports.len() == 2 && verified.all(|one| one)).then_some(())
    });
    // Target the current minor release, which etcd-lifeboat is certain to know.
    let version = get(&cluster, &["nodes"]).unwrap();
    let version = version["items"][0]["status"]["nodeInfo"]["kubeletVersion"].to_string();
    let minor = version.split('.').nth(1).unwrap();
    let to = format!("--to=1.{minor}");
    let (answer, code) = check(&cluster, &[&to]);
    assert_eq!((checks(&answer), code), (Vec::new(), 0), "{answer:#}");

    cluster.apply(&crd(&["v1beta1"]));
    let crd_name = "crd/widgets.example.com";
    let _ = cluster.kubectl_ok(&["wait", "--for=condition=Established", crd_name]);
    cluster.apply("{apiVersion: example.com/v1beta1, kind: Widget, metadata: {name: old, namespace: default}}");
    cluster.apply(&crd(&["v1beta1", "v1"]));
    wait_until("the new version", || {
        let applied = cluster.kubectl(&["get", "widgets.v1.example.com"]);
        applied.status.success().then_some(())
    });
    cluster.apply(FAULTS);
    // Trim the list as a user might who does not know which versions are stored.
    let trimmed = json!({"status": {"storedVersions": ["v1"]}}).to_string();
    let _ = cluster.kubectl_ok(&[
        "patch",
        crd_name,
        "--subresource=status",
        "--type=merge",
        "-p",
        &trimmed,
    ]);
    let (answer, code) = check(&cluster, &[&to]);
    assert_eq!(
        (checks(&answer), code),
        (vec!["webhooks", "old-custom-versions"], 1),
        "{answer:#}"
    );
    cluster.apply(&crd(&["v1"]));
    wait_until("a list that fails", || {
        let listed = cluster.kubectl(&["get", "widgets"]);
        (!listed.status.success()).then_some(())
    });
    let (answer, code) = check(&cluster, &[&to]);
    assert_eq!(
        (checks(&answer), code),
        (vec!["unreadable-custom-resources", "webhooks"], 1),
        "{answer:#}"
    );
    let text = told(&kubectl_lifeboat(&cluster, &["upgrade-check", &to]));
    println!("{text}");
    assert!(
        text.contains("2 findings block the upgrade.")
            && text
                .contains("1. unreadable-custom-resources: widgets.example.com v1beta1 (blocking)"),
        "{text}"
    );
    for block in blocks(&page("how-to/upgrade-check")) {
        let arguments = block.commands.strip_prefix("kubectl lifeboat ").unwrap();
        let arguments: Vec<_> = arguments.split(' ').collect();
        let output = kubectl_lifeboat(&cluster, &arguments);
        let report = told(&output);
        assert_eq!(output.status.code(), Some(1), "{report}");
        assert!(report.contains("unreadable-custom-resources"), "{report}");
    }

    for finding in answer["findings"].as_array().unwrap() {
        for command in finding["commands"].as_array().unwrap() {
            let command = command.as_str().unwrap();
            match command.strip_prefix("kubectl lifeboat ") {
                // Objects that cannot be listed are saved first.
                Some(save) => {
                    let (arguments, _) = save.split_once(" > ").unwrap();
                    let arguments: Vec<_> = arguments.split(' ').collect();
                    let saved = told(&kubectl_lifeboat(&cluster, &arguments));
                    assert!(
                        saved.contains("name: old") && saved.contains("name: new"),
                        "{saved}"
                    );
                }
                None => run(&cluster, command),
            }
        }
    }
    let (answer, code) = check(&cluster, &[&to]);
    assert_eq!((checks(&answer), code), (Vec::new(), 0), "{answer:#}");
    // The same fix works for objects that the API server created itself.
    run(
        &cluster,
        "kubectl get priorityclasses.scheduling.k8s.io -o json | kubectl replace -f -",
    );
    let listed = cluster.kubectl_ok(&["get", "widgets", "-o", "name"]);
    assert_eq!(listed.lines().count(), 2, "{listed}");

    // One unreadable object makes the entire list fail, as the check reports.
    let old = json!({
        "apiVersion": "scheduling.k8s.io/v1alpha1", "kind": "PriorityClass",
        "metadata": {"name": "old", "uid": "1", "creationTimestamp": "2018-01-01T00:00:00Z"}, "value": 1,
    });
    let member = cluster.member("node-1");
    let key = "/registry/priorityclasses/old";
    let _ = member.etcdctl_ok(&["put", key, &old.to_string()]);
    let listed = || {
        let listed = cluster.kubectl(&["get", "priorityclasses"]);
        listed.status.success()
    };
    wait_until("a list that fails", || (!listed()).then_some(()));
    let (answer, code) = check(&cluster, &[&to]);
    assert_eq!(
        (checks(&answer), code),
        (vec!["unreadable-objects"], 1),
        "{answer:#}"
    );
    let _ = member.etcdctl_ok(&["del", key]);
    wait_until("the list", || listed().then_some(()));
}

#[test]
fn api_server_rejects_removed_and_locked_feature_gates() {
    let Some(kubernetes) = test_support::kubernetes::binaries::require() else {
        return;
    };
    let api_server = |more: &[&str]| {
        let program = kubernetes.program("kube-apiserver");
        let output = Command::new(program).args(more).arg("--version").output();
        told(&output.unwrap())
    };
    let version = api_server(&[]);
    let minor = version.split('.').nth(1).unwrap();
    let table = include_str!("../../../../upgrade-check/src/releases.txt").lines();
    let mut refused = 0;
    for line in table {
        let words: Vec<_> = line.split(' ').collect();
        let (gate, reason) = match words.as_slice() {
            ["gate", since, gate] if since.ends_with(minor) => {
                (format!("{gate}=true"), "unrecognized feature gate")
            }
            ["locked", since, gate, value] if since.ends_with(minor) => {
                (format!("{gate}={}", *value != "true"), "feature is locked")
            }
            _ => continue,
        };
        let said = api_server(&["--feature-gates", &gate]);
        assert!(said.contains(reason), "{gate}: {said}");
        refused += 1;
    }
    assert!(refused > 0, "the table does not know 1.{minor}");
}
