//! Builds the OperatorHub bundle from the same objects as the manifests.
//!
//! The Operator Lifecycle Manager creates service accounts and roles itself, and supports only some
//! kinds (github.com/operator-framework/operator-registry: pkg/lib/bundle/supported_resources.go).
//! The admission policies are therefore a separate file, which an administrator applies.

use crate::archive::{Archive, gzip};
use anyhow::{Context, Result};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

const DESCRIPTION: &str = "\
Automated, verified etcd backups on every control-plane node, with no configuration required.

Install the operator in the `etcd-lifeboat` namespace, then apply `policies.yaml` from the same \
release. It contains the admission policies that restrict etcd-lifeboat's service accounts, which \
the Operator Lifecycle Manager cannot create.";
const SUMMARY: &str = "Verified etcd backups on every control-plane node";

/// Files of a bundle, by their paths.
pub(crate) type Files = BTreeMap<String, String>;

/// Packs the bundle into an archive.
pub(crate) fn package(files: &Files) -> Result<Vec<u8>> {
    let mut archive = Archive::new(Vec::new());
    for (path, text) in files {
        archive.file(&format!("etcd-lifeboat/{path}"), 0o644, text.as_bytes())?;
    }
    gzip(&archive.finish()?)
}

/// Builds the bundle from the output of `etcd-lifeboat manifests`.
pub(crate) fn bundle(manifests: &str, image: &str, created: &str) -> Result<Files> {
    let version = env!("CARGO_PKG_VERSION");
    let objects: Vec<Value> = manifests
        .split("---\n")
        .filter(|text| !text.trim().is_empty())
        .map(serde_saphyr::from_str)
        .collect::<Result<_, _>>()?;
    let mut files = Files::new();
    let mut policies = String::new();
    for object in &objects {
        let (kind, name) = (text(object, "/kind"), text(object, "/metadata/name"));
        let yaml = serde_saphyr::to_string(object)?;
        if kind == "CustomResourceDefinition" {
            files.insert(format!("{version}/manifests/{name}.yaml"), yaml);
        } else if kind.starts_with("ValidatingAdmissionPolicy") {
            policies += &format!("---\n{yaml}");
        }
    }
    let annotations = json!({"annotations": {
        "operators.operatorframework.io.bundle.mediatype.v1": "registry+v1",
        "operators.operatorframework.io.bundle.manifests.v1": "manifests/",
        "operators.operatorframework.io.bundle.metadata.v1": "metadata/",
        "operators.operatorframework.io.bundle.package.v1": "etcd-lifeboat",
        "operators.operatorframework.io.bundle.channels.v1": "stable",
        "operators.operatorframework.io.bundle.channel.default.v1": "stable",
    }});
    let version_file = |name: &str| format!("{version}/{name}");
    files.insert(
        version_file("manifests/etcd-lifeboat.clusterserviceversion.yaml"),
        serde_saphyr::to_string(&service_version(&objects, image, created)?)?,
    );
    files.insert(
        version_file("metadata/annotations.yaml"),
        serde_saphyr::to_string(&annotations)?,
    );
    files.insert("policies.yaml".into(), policies);
    Ok(files)
}

fn text<'o>(object: &'o Value, path: &str) -> &'o str {
    let value = object.pointer(path).and_then(Value::as_str);
    value.unwrap_or_default()
}

fn service_version(objects: &[Value], image: &str, created: &str) -> Result<Value> {
    let version = env!("CARGO_PKG_VERSION");
    let of_kind = |kind: &'static str| objects.iter().filter(move |one| text(one, "/kind") == kind);
    let deployment = of_kind("Deployment")
        .next()
        .context("no Deployment found")?;
    let namespace = of_kind("Namespace").next().context("no Namespace found")?;
    let owned: Vec<_> = of_kind("CustomResourceDefinition")
        .map(|definition| {
            let schema = "/spec/versions/0/schema/openAPIV3Schema/description";
            json!({
                "name": text(definition, "/metadata/name"),
                "kind": text(definition, "/spec/names/kind"),
                "version": text(definition, "/spec/versions/0/name"),
                "displayName": text(definition, "/spec/names/kind"),
                "description": text(definition, schema),
            })
        })
        .collect();
    let example = |kind: &str, name: &str, spec: Value| {
        json!({
            "apiVersion": "lifeboat.etcd.io/v1alpha1",
            "kind": kind,
            "metadata": {"name": name},
            "spec": spec,
        })
    };
    let examples = json!([
        example(
            "Backup",
            "default",
            json!({"etcd": {"schedule": "*/5 * * * *"}})
        ),
        example("EtcdBackup", "now", json!({})),
        example("NodeBackup", "node-1", json!({})),
        example(
            "OffsiteTarget",
            "default",
            json!({"url": "s3://backups/etcd", "recipients": ["age1…"]})
        ),
    ]);
    let mode = |kind: &str, supported: bool| json!({"type": kind, "supported": supported});
    Ok(json!({
        "apiVersion": "operators.coreos.com/v1alpha1",
        "kind": "ClusterServiceVersion",
        "metadata": {
            "name": format!("etcd-lifeboat.v{version}"),
            "namespace": "placeholder",
            "annotations": {
                "alm-examples": examples.to_string(),
                "capabilities": "Seamless Upgrades",
                "categories": "Storage,Database",
                "containerImage": image,
                "createdAt": created,
                "description": SUMMARY,
                "operatorframework.io/suggested-namespace-template": namespace.to_string(),
                "operators.operatorframework.io/internal-objects": r#"["nodebackups.lifeboat.etcd.io"]"#,
            },
        },
        "spec": {
            "displayName": "etcd-lifeboat",
            "description": DESCRIPTION,
            "keywords": ["etcd", "backup", "restore"],
            "version": version,
            "minKubeVersion": "1.30.0",
            "maturity": "alpha",
            "provider": {"name": "etcd-lifeboat"},
            "customresourcedefinitions": {"owned": owned},
            "installModes": [
                mode("OwnNamespace", true),
                mode("SingleNamespace", false),
                mode("MultiNamespace", false),
                mode("AllNamespaces", true),
            ],
            "install": {"strategy": "deployment", "spec": {
                "deployments": [{
                    "name": text(deployment, "/metadata/name"),
                    "label": deployment.pointer("/metadata/labels"),
                    "spec": deployment.pointer("/spec"),
                }],
                "clusterPermissions": permissions(objects, text(namespace, "/metadata/name"), false),
                "permissions": permissions(objects, text(namespace, "/metadata/name"), true),
            }},
            "relatedImages": [{"name": "etcd-lifeboat", "image": image}],
        },
    }))
}

/// Returns each service account's rules, either inside or outside the operator's namespace. Each
/// role is named after its service account.
fn permissions(objects: &[Value], home: &str, at_home: bool) -> Vec<Value> {
    let mut rules: Map<String, Value> = Map::new();
    for role in objects {
        let is_role = ["Role", "ClusterRole"].contains(&text(role, "/kind"));
        if !is_role || (text(role, "/metadata/namespace") == home) != at_home {
            continue;
        }
        let of_account = rules
            .entry(text(role, "/metadata/name"))
            .or_insert(json!([]));
        let more = role.pointer("/rules").and_then(Value::as_array);
        if let Some((all, more)) = of_account.as_array_mut().zip(more) {
            all.extend(more.iter().cloned());
        }
    }
    let accounts = rules.into_iter();
    accounts
        .map(|(account, rules)| json!({"serviceAccountName": account, "rules": rules}))
        .collect()
}
