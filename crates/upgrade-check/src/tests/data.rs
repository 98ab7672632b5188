//! Tests the checks of stored versions, deprecated API clients and legacy CRDs.

use super::cluster::Cluster;
use crate::{UpgradeFailurePhase, merge_reports};
use serde_json::{Value, json};

fn typed_object(api_version: &str, kind: &str) -> Value {
    json!({"apiVersion": api_version, "kind": kind})
}

#[test]
fn reports_undecodable_objects_with_rewrite_command() {
    let mut cluster = Cluster::new("v1.35.12", "3.6.11");
    cluster.add(
        "priorityclasses",
        "new",
        typed_object("scheduling.k8s.io/v1", "PriorityClass"),
    );
    cluster.assert_no_findings();
    for name in ["a", "b", "c", "d", "e"] {
        let old = typed_object("scheduling.k8s.io/v1alpha1", "PriorityClass");
        cluster.add("priorityclasses", name, old);
    }
    let finding = cluster.finding();
    assert!(finding.blocks && finding.breaks == UpgradeFailurePhase::During);
    assert!(
        finding.problem.starts_with("5 PriorityClass objects")
            && finding.problem.contains("a, b, c and 2 more"),
        "{finding:?}"
    );
    assert_eq!(
        finding.commands,
        ["kubectl get priorityclasses.scheduling.k8s.io -o json | kubectl replace -f -"]
    );
}

#[test]
fn unmigratable_objects_are_exported_and_deleted() {
    let mut cluster = Cluster::new("v1.36.8", "3.6.11");
    cluster.add(
        "workloads",
        "shop/train",
        typed_object("scheduling.k8s.io/v1alpha2", "Workload"),
    );
    let finding = cluster.finding();
    assert_eq!(
        finding.commands,
        [
            "kubectl get workloads.scheduling.k8s.io -A -o yaml > workloads.scheduling.k8s.io.yaml && kubectl delete workloads.scheduling.k8s.io -A --all"
        ]
    );
}

#[test]
fn skips_kinds_that_the_api_server_ignores() {
    let old = typed_object("resource.k8s.io/v1alpha2", "PodSchedulingContext");
    let mut cluster = Cluster::new("v1.30.14", "3.5.24");
    cluster.add("podschedulingcontexts", "shop/web", old.clone());
    assert!(cluster.finding().blocks);
    let mut cluster = Cluster::new("v1.32.13", "3.5.24");
    cluster.add("podschedulingcontexts", "shop/web", old);
    cluster.assert_no_findings();
}

fn crd(versions: &Value, recorded: &Value) -> Value {
    json!({
        "spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
            "versions": versions,
            "conversion": {"strategy": "Webhook", "webhook": {"clientConfig": {"service": {"namespace": "ops", "name": "convert"}}}},
        },
        "status": {"storedVersions": recorded},
    })
}

fn version(name: &str, is_served: bool, is_stored: bool) -> Value {
    json!({"name": name, "served": is_served, "storage": is_stored})
}

const CRD: &str = "apiextensions.k8s.io/customresourcedefinitions";
const NAME: &str = "widgets.example.com";

fn with_widgets() -> Cluster {
    let mut cluster = Cluster::new("v1.36.8", "3.6.11");
    cluster.add("specs", "ops/convert", json!({}));
    let labels = json!({"kubernetes.io/service-name": "convert"});
    cluster.add(
        "endpointslices",
        "ops/convert-x",
        json!({"metadata": {"labels": labels}, "endpoints": [{"addresses": ["10.0.0.1"]}]}),
    );
    cluster.add(
        "example.com/widgets",
        "shop/old",
        typed_object("example.com/v1beta1", "Widget"),
    );
    cluster.add(
        "example.com/widgets",
        "shop/new",
        typed_object("example.com/v1", "Widget"),
    );
    cluster
}

#[test]
fn reports_versions_missing_from_crd() {
    let mut cluster = with_widgets();
    let both = json!([version("v1beta1", true, false), version("v1", true, true)]);
    cluster.add(CRD, NAME, crd(&both, &json!(["v1beta1", "v1"])));
    cluster.assert_no_findings();
    // The version was removed from `storedVersions`.
    cluster.add(CRD, NAME, crd(&both, &json!(["v1"])));
    let finding = cluster.finding();
    assert_eq!(
        (&*finding.check, finding.blocks),
        ("old-custom-versions", false)
    );
    assert!(finding.problem.starts_with(
        "1 widgets.example.com object is stored as v1beta1 (out of 2 in total): shop/old"
    ));
    // The patch runs only if the rewrite succeeds, or it would hide unmigrated objects.
    assert!(
        finding.commands.len() == 2
            && finding.commands[0].ends_with("> widgets.example.com.yaml")
            && finding.commands[1].contains("kubectl replace -f - && kubectl patch crd"),
        "{finding:?}"
    );
    // The version was also removed from the spec.
    let one = json!([version("v1", true, true)]);
    cluster.add(CRD, NAME, crd(&one, &json!(["v1"])));
    let finding = cluster.finding();
    assert_eq!(
        (&*finding.check, finding.blocks),
        ("unreadable-custom-resources", true)
    );
    // Only the webhook can convert the objects.
    assert_eq!(finding.commands, [SAVE]);
}

const SAVE: &str = "kubectl lifeboat get widgets.example.com -A -o yaml > widgets.example.com.yaml";

#[test]
fn exports_custom_resources_before_rewriting() {
    let mut cluster = with_widgets();
    cluster.add(
        "example.com/widgets",
        "shop/older",
        typed_object("example.com/v1alpha1", "Widget"),
    );
    let mut crd = crd(&json!([version("v1", true, true)]), &json!(["v1"]));
    crd["spec"]["conversion"] = json!({"strategy": "None"});
    cluster.add(CRD, NAME, crd);
    let finding = cluster.finding();
    assert!(finding.problem.contains("v1alpha1") && finding.problem.contains("v1beta1"));
    assert!(finding.advice.contains("compare"), "{finding:?}");
    let [save, mend] = finding.commands.as_slice() else {
        panic!("{finding:#?}");
    };
    assert_eq!(save, SAVE);
    let steps: Vec<_> = mend.split(" && ").collect();
    assert_eq!(steps.len(), 4, "{mend}");
    // Both versions are added before any object is read.
    assert!(steps[0].contains(r#""name":"v1alpha1""#) && steps[0].contains(r#""name":"v1beta1""#));
    assert!(steps[2].ends_with("kubectl replace -f -"));
    assert_eq!(steps[3].matches("/spec/versions/1").count(), 2);
}

#[test]
fn reports_unavailable_conversion_webhook_if_needed() {
    let mut cluster = with_widgets();
    let both = json!([version("v1beta1", true, false), version("v1", true, true)]);
    cluster.add(CRD, NAME, crd(&both, &json!(["v1beta1", "v1"])));
    cluster
        .objects
        .retain(|one| one.object["metadata"]["name"] != "convert");
    assert_eq!(cluster.finding().check, "conversion-webhooks");
    cluster
        .objects
        .retain(|one| one.object["metadata"]["name"] != "old");
    cluster.assert_no_findings();
}

fn written(entries: &[(&str, &str, &str)]) -> Value {
    let entry = |(manager, version, time): &(&str, &str, &str)| json!({"manager": manager, "apiVersion": version, "time": time, "operation": "Update"});
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR",
        "metadata": {"managedFields": entries.iter().map(entry).collect::<Vec<_>>()},
    })
}

#[test]
fn reports_clients_of_removed_api_versions() {
    const OLD: &str = "networking.k8s.io/v1beta1";
    let mut cluster = Cluster::new("v1.36.8", "3.6.11");
    for harmless in [
        &[("helm", OLD, "2026-01-01T00:00:00Z")][..],
        &[("kube-apiserver", OLD, "2026-12-20T00:00:00Z")],
        &[
            ("helm", OLD, "2026-12-19T00:00:00Z"),
            ("helm", "networking.k8s.io/v1", "2026-12-20T00:00:00Z"),
        ],
        &[("helm", OLD, "soon")],
    ] {
        cluster.add("servicecidrs", "more", written(harmless));
        cluster.assert_no_findings();
    }
    cluster.add(
        "servicecidrs",
        "more",
        written(&[("helm", OLD, "2026-12-20T00:00:00Z")]),
    );
    let finding = cluster.finding();
    assert!(
        !finding.blocks
            && finding
                .problem
                .starts_with("Client helm uses the deprecated networking.k8s.io/v1beta1 API to write ServiceCIDR objects")
    );
    assert!(
        finding
            .problem
            .contains("(last write: 2026-12-20). Affected objects: more."),
        "{finding:?}"
    );
}

#[test]
fn merge_deduplicates_findings() {
    let mut cluster = Cluster::new("v1.35.12", "3.6.11");
    cluster.add(
        "priorityclasses",
        "a",
        typed_object("scheduling.k8s.io/v1alpha1", "PriorityClass"),
    );
    let first = cluster.report();
    cluster.input.node = "node-2".into();
    cluster.input.etcd.downgrade = Some("3.5.0".into());
    let all = merge_reports(vec![first, cluster.report()]).unwrap();
    let checks: Vec<_> = all.findings.iter().map(|one| &*one.check).collect();
    assert_eq!(checks, ["etcd-downgrade", "unreadable-objects"]);
    assert_eq!(merge_reports(Vec::new()), None);
}

#[test]
fn reports_legacy_crd_only_on_openshift() {
    let crds = "apiextensions.k8s.io/customresourcedefinitions";
    let name = "backups.config.openshift.io";
    let crd = |label: &str, manager: &str| {
        json!({"metadata": {
            "labels": {"app.kubernetes.io/managed-by": label},
            "managedFields": [{"manager": manager, "fieldsV1": {"f:spec": {}}}],
        }})
    };
    let mut cluster = Cluster::new("v1.35.12", "3.6.11");
    cluster.add(crds, name, crd("etcd-lifeboat", "etcd-lifeboat-operator"));
    cluster.assert_no_findings();
    cluster.add(crds, "clusterversions.config.openshift.io", json!({}));
    let finding = cluster.finding();
    assert_eq!((&*finding.check, &*finding.subject), ("legacy-crds", name));
    assert!(!finding.blocks);
    for (label, manager) in [("etcd-lifeboat", "cluster-version-operator"), ("a", "a")] {
        cluster.add(crds, name, crd(label, manager));
        cluster.assert_no_findings();
    }
}
