//! Tests that the checks tolerate malformed objects.

use super::cluster::Cluster;
use serde_json::{Value, json};

/// Returns copies of the object, each with one field replaced by an unexpected value.
fn mangled(object: &Value) -> Vec<Value> {
    let mut paths = vec![String::new()];
    let mut next = 0;
    while let Some(path) = paths.get(next).cloned() {
        next += 1;
        match object.pointer(&path) {
            Some(Value::Object(map)) => paths.extend(map.keys().map(|key| {
                let key = key.replace('~', "~0").replace('/', "~1");
                format!("{path}/{key}")
            })),
            Some(Value::Array(list)) => {
                paths.extend((0..list.len()).map(|index| format!("{path}/{index}")));
            }
            _ => {}
        }
    }
    let wrong = [
        json!(null),
        json!([null]),
        json!({"": -1}),
        json!(-1),
        json!("\u{1b}[2J'; x"),
        json!("9".repeat(10_000)),
    ];
    let mut all = Vec::new();
    // The name comes from the key.
    for path in paths.iter().skip(1).filter(|path| *path != "/metadata") {
        for wrong in &wrong {
            let mut object = object.clone();
            *object.pointer_mut(path).unwrap() = wrong.clone();
            all.push(object);
        }
    }
    all
}

#[test]
fn malformed_objects_yield_short_printable_commands() {
    let service = json!({"namespace": "ops", "name": "x"});
    let selector = json!({"matchLabels": {"a": "b"}, "matchExpressions": [{"key": "a", "operator": "In", "values": ["b"]}]});
    let fields = json!([{"manager": "helm", "apiVersion": "networking.k8s.io/v1beta1", "time": "2026-12-20T00:00:00Z"}]);
    let objects = [
        (
            "minions",
            json!({"status": {"nodeInfo": {"kubeletVersion": "v1.33.0"}}}),
        ),
        (
            "events",
            json!({"reason": "CgroupV1", "involvedObject": {"name": "x"}}),
        ),
        ("specs", json!({"spec": {"type": "ClusterIP"}})),
        (
            "endpointslices",
            json!({"metadata": {"labels": {"kubernetes.io/service-name": "x"}}, "endpoints": [{"conditions": {"ready": false}}]}),
        ),
        (
            "validatingwebhookconfigurations",
            json!({"webhooks": [{
                "name": "x", "failurePolicy": "Fail", "namespaceSelector": selector, "objectSelector": {},
                "clientConfig": {"service": service},
                "rules": [{"apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"], "operations": ["*"], "scope": "*"}],
            }]}),
        ),
        (
            "apiregistration.k8s.io/apiservices",
            json!({
                "spec": {"service": service},
                "status": {"conditions": [{"type": "Available", "status": "False", "lastTransitionTime": "2026-12-01T00:00:00Z"}]},
            }),
        ),
        (
            "apiextensions.k8s.io/customresourcedefinitions",
            json!({
                "spec": {
                    "group": "example.com", "names": {"plural": "widgets"}, "versions": [{"name": "v2", "served": true, "storage": true}],
                    "conversion": {"webhook": {"clientConfig": {"service": service}}},
                },
                "status": {"storedVersions": ["v2"]},
            }),
        ),
        (
            "example.com/widgets",
            json!({"apiVersion": "example.com/v1", "kind": "Widget"}),
        ),
        (
            "poddisruptionbudgets",
            json!({
                "metadata": {"ownerReferences": [{"controller": false}]}, "spec": {"selector": selector},
                "status": {"disruptionsAllowed": 0, "expectedPods": 1, "desiredHealthy": 1, "conditions": [{"reason": "x"}]},
            }),
        ),
        (
            "pods",
            json!({"spec": {"volumes": [{"gitRepo": {}}]}, "status": {"phase": "Running"}}),
        ),
        (
            "servicecidrs",
            json!({"apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR", "metadata": {"managedFields": fields}}),
        ),
        (
            "configmaps",
            json!({"data": {"ClusterConfiguration": "apiServer: {extraArgs: [{name: feature-gates, value: SidecarContainers=true}]}"}}),
        ),
    ];
    let name = |resource: &str| match resource {
        "configmaps" => "kube-system/kubeadm-config",
        _ => "default/x",
    };
    let cluster = || {
        let mut cluster = Cluster::new("v1.35.0", "3.6.11");
        cluster.to = Some("1.37");
        for (resource, object) in &objects {
            cluster.add(resource, name(resource), object.clone());
        }
        cluster
    };
    assert_eq!(cluster().report().findings.len(), 10);
    for (resource, object) in &objects {
        for object in mangled(object) {
            let mut cluster = cluster();
            cluster.add(resource, name(resource), object);
            for finding in cluster.report().findings {
                for command in finding.commands {
                    assert!(
                        !command.contains('\u{1b}') && command.len() < 2000,
                        "{command}"
                    );
                }
            }
        }
    }
}
