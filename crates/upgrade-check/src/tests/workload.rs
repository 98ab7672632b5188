//! Tests the checks of webhooks, aggregated APIs, disruption budgets and volumes.

use super::cluster::{Cluster, test_object};
use crate::FindingCertainty;
use serde_json::{Value, json};

fn hook(rule: &Value, more: Value) -> Value {
    let mut hook = json!({
        "name": "check.example.com", "failurePolicy": "Fail", "rules": [rule],
        "clientConfig": {"service": {"namespace": "ops", "name": "hook"}},
    });
    if let (Value::Object(hook), Value::Object(more)) = (&mut hook, more) {
        hook.extend(more);
    }
    json!({"webhooks": [{"name": "other", "failurePolicy": "Ignore"}, hook]})
}

fn rule(group: &str, resource: &str) -> Value {
    json!({"apiGroups": [group], "apiVersions": ["*"], "resources": [resource], "operations": ["*"], "scope": "*"})
}

fn slice(is_ready: bool) -> Value {
    json!({
        "metadata": {"labels": {"kubernetes.io/service-name": "hook"}},
        "endpoints": [{"addresses": ["10.0.0.1"], "conditions": {"ready": is_ready}}],
    })
}

const CONFIGURATIONS: &str = "validatingwebhookconfigurations";

#[test]
fn reports_webhook_that_blocks_api_server_startup() {
    let mut cluster = Cluster::new("v1.36.8", "3.6.11");
    cluster.add(
        CONFIGURATIONS,
        "guard",
        hook(&rule("rbac.authorization.k8s.io", "*"), json!({})),
    );
    let finding = cluster.finding();
    assert!(
        finding.blocks
            && finding.problem.contains(
                "ops/hook does not exist. An upgraded API server will be unable to update the built-in RBAC roles"
            ),
        "{finding:?}"
    );
    assert_eq!(
        finding.commands,
        [
            r#"kubectl patch validatingwebhookconfiguration guard --type=json -p '[{"op":"add","path":"/webhooks/1/failurePolicy","value":"Ignore"}]'"#
        ]
    );
    cluster.add("specs", "ops/hook", json!({}));
    cluster.add("endpointslices", "ops/hook-x", slice(false));
    assert!(cluster.finding().problem.contains("has no ready endpoints"));
    // The webhook was ready recently, so it is only restarting.
    cluster
        .earlier
        .push(test_object("endpointslices", "ops/hook-x", slice(true)));
    cluster.assert_no_findings();
    cluster.earlier.clear();
    cluster.add("endpointslices", "ops/hook-x", slice(true));
    cluster.assert_no_findings();
}

#[test]
fn reports_webhooks_that_block_kubeadm() {
    let mut cluster = Cluster::new("v1.37.4", "3.7.3");
    for (rule, then) in [
        (rule("", "configmaps"), "partially upgraded"),
        (rule("batch", "jobs"), "refuse to start the upgrade"),
    ] {
        cluster.add(CONFIGURATIONS, "guard", hook(&rule, json!({})));
        let finding = cluster.finding();
        assert!(
            finding.blocks && finding.problem.contains(then),
            "{finding:?}"
        );
    }
    let conditions = json!({"matchConditions": [{"name": "x", "expression": "false"}]});
    let nodes = rule("", "nodes");
    cluster.add(CONFIGURATIONS, "guard", hook(&nodes, conditions));
    let finding = cluster.finding();
    assert!(!finding.blocks && finding.certainty == FindingCertainty::Possible);
}

#[test]
fn reports_terminating_claim_in_use() {
    let mut cluster = Cluster::new("v1.37.4", "3.7.3");
    let deleted = |time: &str| json!({"metadata": {"deletionTimestamp": time, "finalizers": ["kubernetes.io/pvc-protection"]}});
    cluster.add(
        "persistentvolumeclaims",
        "shop/data",
        deleted("2026-12-22T11:58:00Z"),
    );
    cluster.assert_no_findings();
    cluster.add(
        "persistentvolumeclaims",
        "shop/data",
        deleted("2026-12-22T08:00:00Z"),
    );
    let finding = cluster.finding();
    assert!(
        finding.blocks
            && finding
                .problem
                .starts_with("PersistentVolumeClaim shop/data is marked for deletion")
    );
}

#[test]
fn reports_policy_that_denies_roles() {
    let mut cluster = Cluster::new("v1.37.4", "3.7.3");
    let rule = rule("rbac.authorization.k8s.io", "clusterroles");
    let policy =
        json!({"spec": {"failurePolicy": "Fail", "matchConstraints": {"resourceRules": [rule]}}});
    cluster.add("validatingadmissionpolicies", "team", policy);
    let binding =
        |action: &str| json!({"spec": {"policyName": "team", "validationActions": [action]}});
    cluster.add("validatingadmissionpolicybindings", "team", binding("Warn"));
    cluster.assert_no_findings();
    cluster.add("validatingadmissionpolicybindings", "team", binding("Deny"));
    let finding = cluster.finding();
    assert_eq!(
        (&*finding.check, finding.blocks),
        ("admission-policies", false)
    );
    assert!(finding.commands[0].ends_with("--dry-run=server"));
}

#[test]
fn ignores_irrelevant_webhooks() {
    let mut cluster = Cluster::new("v1.36.8", "3.6.11");
    let not_system = json!({"namespaceSelector": {"matchExpressions": [
        {"key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": ["kube-system"]},
    ]}});
    let pods = rule("", "pods");
    for harmless in [
        hook(&rule("apps", "statefulsets"), json!({})),
        hook(&rule("", "nodes"), json!({"failurePolicy": "Ignore"})),
        hook(
            &rule("", "nodes"),
            json!({"clientConfig": {"url": "https://elsewhere"}}),
        ),
        hook(
            &pods,
            json!({"objectSelector": {"matchLabels": {"check": "yes"}}}),
        ),
    ] {
        cluster.add(CONFIGURATIONS, "guard", harmless);
        cluster.assert_no_findings();
    }
    // Every namespace has the name label, even if it is stored without it.
    cluster.add("namespaces", "kube-system", json!({}));
    cluster.add(CONFIGURATIONS, "guard", hook(&pods, not_system));
    let finding = cluster.finding();
    assert!(
        !finding.blocks
            && finding
                .problem
                .contains("evicted pods will not be replaced")
    );
    cluster.add(CONFIGURATIONS, "guard", json!({}));
    cluster.add(
        "mutatingwebhookconfigurations",
        "inject",
        hook(&pods, json!({})),
    );
    assert!(
        cluster
            .finding()
            .subject
            .starts_with("mutatingwebhookconfiguration/inject")
    );
}

#[test]
fn reports_persistently_unavailable_api_service() {
    let mut cluster = Cluster::new("v1.36.8", "3.6.11");
    let api_service = |since: &str| {
        let condition =
            json!({"type": "Available", "status": "False", "lastTransitionTime": since});
        json!({"spec": {"service": {"namespace": "ops", "name": "metrics"}}, "status": {"conditions": [condition]}})
    };
    let resource = "apiregistration.k8s.io/apiservices";
    cluster.add(
        resource,
        "v1.metrics.example",
        api_service("2026-12-22T11:57:00Z"),
    );
    cluster.assert_no_findings();
    cluster.add(
        resource,
        "v1.metrics.example",
        api_service("2026-12-22T11:50:00Z"),
    );
    let finding = cluster.finding();
    assert_eq!((&*finding.check, finding.blocks), ("api-services", false));
    assert_eq!(
        finding.commands,
        ["kubectl delete apiservice v1.metrics.example"]
    );
}

const BUDGETS: &str = "poddisruptionbudgets";

/// Builds a budget for two pods, of which `desired` must stay available.
fn budget(desired: u32, allowed: u32) -> Value {
    json!({"status": {"disruptionsAllowed": allowed, "expectedPods": 2, "currentHealthy": 2, "desiredHealthy": desired}})
}

#[test]
fn reports_budget_that_blocks_drain() {
    let mut cluster = Cluster::new("v1.36.8", "3.6.11");
    cluster.add(BUDGETS, "shop/web", budget(1, 1));
    cluster.assert_no_findings();
    // Such as `minAvailable: 60%`.
    for desired in [2, 3] {
        cluster.add(BUDGETS, "shop/web", budget(desired, 0));
        let finding = cluster.finding();
        assert!(finding.blocks && finding.commands[0].starts_with("kubectl patch pdb web -n shop"));
    }
    // Some pods are not ready, which may be transient.
    let since = |time: &str| {
        let mut budget = budget(1, 0);
        budget["status"]["conditions"] =
            json!([{"type": "DisruptionAllowed", "status": "False", "lastTransitionTime": time}]);
        budget
    };
    cluster.add(BUDGETS, "shop/web", since("2026-12-22T11:30:00Z"));
    cluster.assert_no_findings();
    cluster.add(BUDGETS, "shop/web", since("2026-12-22T09:00:00Z"));
    let finding = cluster.finding();
    assert!(
        !finding.blocks && finding.problem.contains("for the last 3h"),
        "{finding:?}"
    );
    cluster.add(BUDGETS, "shop/web", since("2026-12-20T12:00:00Z"));
    assert!(cluster.finding().blocks);
}

#[test]
fn ignores_daemon_sets_and_reports_overlapping_budgets() {
    let mut cluster = Cluster::new("v1.36.8", "3.6.11");
    let labels = json!({"app": "web"});
    let of_web = |desired, allowed| {
        let mut budget = budget(desired, allowed);
        budget["spec"] = json!({"selector": {"matchLabels": labels}});
        budget
    };
    let makes_pods = json!({"spec": {"template": {"metadata": {"labels": labels}}}});
    cluster.add("daemonsets", "shop/web", makes_pods.clone());
    cluster.add(BUDGETS, "shop/web", of_web(2, 0));
    cluster.assert_no_findings();
    let mut cluster = Cluster::new("v1.36.8", "3.6.11");
    cluster.add("deployments", "shop/web", makes_pods);
    cluster.add(BUDGETS, "shop/web", of_web(1, 1));
    cluster.assert_no_findings();
    cluster.add(BUDGETS, "shop/other", of_web(1, 1));
    let finding = cluster.finding();
    assert!(
        finding.blocks && finding.subject == "shop/deployment/web",
        "{finding:?}"
    );
}

#[test]
fn never_suggests_patching_operator_budgets() {
    let mut cluster = Cluster::new("v1.36.8", "3.6.11");
    let owner = json!({"metadata": {"ownerReferences": [{"kind": "Cluster", "name": "db", "controller": true}]}});
    let longhorn = json!({"spec": {"selector": {"matchLabels": {"longhorn.io/component": "instance-manager"}}}});
    for part in [owner, longhorn] {
        let mut budget = budget(2, 0);
        if let (Value::Object(budget), Value::Object(part)) = (&mut budget, part) {
            budget.extend(part);
        }
        cluster.add(BUDGETS, "data/db", budget);
        let finding = cluster.finding();
        assert!(
            !finding.blocks && finding.certainty == FindingCertainty::Possible,
            "{finding:?}"
        );
        assert_eq!(finding.commands, ["kubectl describe pdb db -n data"]);
    }
}

#[test]
fn reports_removed_volume_types() {
    let mut cluster = Cluster::new("v1.35.12", "3.6.11");
    let pod = |phase: &str| {
        let volumes = json!([{"name": "code", "gitRepo": {"repository": "https://x"}}]);
        json!({"spec": {"volumes": volumes}, "status": {"phase": phase}})
    };
    cluster.add("pods", "shop/web", pod("Succeeded"));
    cluster.assert_no_findings();
    cluster.add("pods", "shop/web", pod("Running"));
    assert!(
        cluster
            .finding()
            .problem
            .starts_with("Pod shop/web uses the gitRepo volume type.")
    );
    cluster.to = Some("1.35.13");
    cluster.assert_no_findings();
    // A lagging worker's kubelet has yet to reach the release that disables gitRepo.
    cluster.node("worker-1", "v1.32.13");
    assert!(cluster.finding().problem.contains("Kubelet 1.33 and later"));
}
