//! Tests that the Helm chart renders the same objects as `manifests`, and rejects invalid values by
//! name.

use crate::support::node::{lifeboat, told};
use serde_json::Value;
use std::process::Command;
use test_support::kubernetes::binaries;

const CHART: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../deploy/helm/etcd-lifeboat"
);

fn helm(args: &[&str]) -> Option<Command> {
    let mut helm = Command::new(binaries::require_tool(binaries::HELM)?);
    helm.args(args);
    Some(helm)
}

#[test]
fn helm_renders_what_the_manifests_are() {
    for (sets, flags) in [
        (vec![], vec![]),
        (vec!["openshift=true"], vec!["--openshift"]),
        (vec!["monitoring=true"], vec!["--monitoring"]),
        (
            vec!["monitoring=true", "docsUrl=https://docs.example/v1/"],
            vec!["--monitoring", "--docs-url", "https://docs.example/v1/"],
        ),
        (
            vec!["drillImage=registry.example/etcd:3.6"],
            vec!["--drill-image=registry.example/etcd:3.6"],
        ),
        (vec!["crds=true"], vec!["--crds"]),
        (
            vec!["crds=true", "openshift=true"],
            vec!["--crds", "--openshift"],
        ),
        (
            vec!["crds=true", "microshift=true"],
            vec!["--crds", "--microshift"],
        ),
        (
            vec!["openshift=true", "monitoring=true"],
            vec!["--openshift", "--monitoring"],
        ),
        (
            vec!["crds=true", "openshift=true", "monitoring=true"],
            vec!["--crds", "--openshift", "--monitoring"],
        ),
        (
            vec!["nodeDirectories={/srv/audit,/etc/x}"],
            vec!["--node-directory=/srv/audit", "--node-directory=/etc/x"],
        ),
        (
            vec![
                "imagePullSecrets[0].name=one",
                "imagePullSecrets[1].name=two",
            ],
            vec!["--image-pull-secret=one", "--image-pull-secret=two"],
        ),
    ] {
        let Some(mut helm) = helm(&["template", "etcd-lifeboat", CHART, "--kube-version=1.30.0"])
        else {
            return;
        };
        for set in ["image=registry.example/etcd-lifeboat:1"]
            .iter()
            .chain(&sets)
        {
            helm.args(["--set", set]);
        }
        let rendered = helm.output().unwrap();
        assert!(rendered.status.success(), "{}", told(&rendered));
        let image = ["manifests", "--image", "registry.example/etcd-lifeboat:1"];
        let manifests = lifeboat(&[&image[..], &flags].concat());
        assert_eq!(
            objects(&told(&rendered)),
            objects(&told(&manifests)),
            "{sets:?}"
        );
    }
}

#[test]
fn the_chart_takes_its_image_from_a_mirror() {
    let digest = format!("sha256:{}", "0".repeat(64));
    for (set, image) in [
        (
            "registry=mirror.example:5000/tools/".to_string(),
            "mirror.example:5000/tools/etcd-lifeboat:1".to_string(),
        ),
        (
            format!("digest={digest}"),
            format!("registry.example/etcd-lifeboat:1@{digest}"),
        ),
    ] {
        let Some(mut helm) = helm(&["template", "x", CHART, "--kube-version=1.30.0"]) else {
            return;
        };
        helm.args([
            "--set",
            "image=registry.example/etcd-lifeboat:1",
            "--set",
            &set,
        ]);
        let rendered = helm.output().unwrap();
        assert!(rendered.status.success(), "{}", told(&rendered));
        let manifests = lifeboat(&["manifests", "--image", &image]);
        assert_eq!(objects(&told(&rendered)), objects(&told(&manifests)));
    }
}

#[test]
fn the_chart_says_which_value_is_wrong() {
    for (set, message) in [
        (
            "crds=yes",
            "at '/crds': value must be one of true, false, 'true'",
        ),
        (
            "imagePullSecret=x",
            "additional properties 'imagePullSecret' not allowed",
        ),
        (
            "imagePullSecrets={x}",
            "at '/imagePullSecrets/0': got string, want object",
        ),
        ("digest=1234", "at '/digest': got number, want string"),
        (
            "registry=https://mirror.example",
            "at '/registry': 'https://mirror.example' does not match pattern",
        ),
        (
            "docsUrl=https://docs.example/#alerts",
            "at '/docsUrl': 'https://docs.example/#alerts' does not match pattern",
        ),
        (
            "nodeDirectories={srv}",
            "at '/nodeDirectories/0': 'srv' does not match pattern '^/'",
        ),
    ] {
        let arguments = [
            "template",
            "x",
            CHART,
            "--kube-version=1.30.0",
            "--set",
            set,
        ];
        let Some(mut helm) = helm(&arguments) else {
            return;
        };
        let refused = helm.output().unwrap();
        assert!(!refused.status.success(), "{set}");
        assert!(told(&refused).contains(message), "{}", told(&refused));
    }
}

/// Returns the objects of a YAML stream as a set, ignoring their order.
fn objects(yaml: &str) -> std::collections::BTreeSet<String> {
    yaml.split("---\n")
        .map(|object| serde_saphyr::from_str::<Value>(object).unwrap_or_default())
        .filter(|object| !object.is_null())
        .map(|object| object.to_string())
        .collect()
}
