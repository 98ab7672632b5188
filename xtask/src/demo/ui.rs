//! Records a sample incident, and opens the web UI on it. The demo has no API server, so it writes
//! the objects directly to etcd.

use super::node::{Node, Stop};
use super::transcript::Transcript;
use anyhow::{Result, ensure};
use jiff::Timestamp;
use serde_json::{Value, json};
use test_support::etcd_binaries::EtcdInstallation;
use test_support::etcd_server::TestEtcd;
use xtask::command::target_dir;

/// Returns the key and value of an object. `path` is `NAMESPACE/NAME`, or only a name.
fn object(kind: &str, path: &str, client: &str, mut content: Value) -> (String, String) {
    let mut set = |parent, name: &str, value: Value| {
        if let Some(Value::Object(fields)) = content.pointer_mut(parent) {
            fields.entry(name).or_insert(value);
        }
    };
    set(
        "",
        "apiVersion",
        if kind == "Deployment" {
            "apps/v1"
        } else {
            "v1"
        }
        .into(),
    );
    set("", "kind", kind.into());
    set("", "metadata", json!({}));
    set(
        "/metadata",
        "managedFields",
        json!([{"manager": client, "time": Timestamp::now()}]),
    );
    for (field, value) in ["name", "namespace"].into_iter().zip(path.rsplit('/')) {
        set("/metadata", field, value.into());
    }
    (
        format!("/registry/{}s/{path}", kind.to_lowercase()),
        content.to_string(),
    )
}

fn deployment(path: &str, version: &str, pool_size: &str) -> (String, String) {
    let container = json!({
        "name": "app",
        "image": format!("registry.example/{path}:{version}"),
        "env": [{"name": "DB_POOL_SIZE", "value": pool_size}],
    });
    let spec = json!({"replicas": 3, "template": {"spec": {"containers": [container]}}});
    object("Deployment", path, "helm", json!({"spec": spec}))
}

pub(super) fn run(binaries: &EtcdInstallation, transcript: &Transcript, stop: &Stop) -> Result<()> {
    let (member, program) = (
        TestEtcd::start(binaries),
        target_dir().join("debug/etcd-lifeboat"),
    );
    let (client, node) = (member.client(), Node::new(1, &member, &program, transcript));
    let put = |(key, value): &(String, String)| client.put(key.as_bytes(), value.as_bytes());
    let shop = [
        object("Namespace", "shop", "kubectl-create", json!({})),
        object(
            "ConfigMap",
            "shop/catalog",
            "helm",
            json!({"data": {"currency": "EUR"}}),
        ),
        object(
            "Secret",
            "shop/database",
            "helm",
            json!({"data": {"password": "ZGVtbw=="}}),
        ),
        deployment("shop/storefront", "1.4.0", "10"),
    ];
    transcript.heading("1. A backup server watches an etcd with sample Kubernetes objects");
    for object in &shop {
        put(object);
    }
    put(&object(
        "Namespace",
        "payments",
        "kubectl-create",
        json!({}),
    ));
    client.compact(put(&deployment("payments/checkout", "2.41.0", "40")));
    let _server = node.start_backup_server()?;
    stop.wait_for("the change log", || {
        node.dir().join("backups/.changes/places").exists()
    })?;

    transcript.heading("2. A release misconfigures checkout, and the namespace shop is deleted");
    put(&deployment("payments/checkout", "2.42.0", "4"));
    let metadata = json!({"deletionTimestamp": Timestamp::now(), "managedFields": []});
    put(&object(
        "Namespace",
        "shop",
        "",
        json!({"metadata": metadata}),
    ));
    for (key, _) in shop.iter().rev() {
        client.delete(key.as_bytes(), b"");
    }

    transcript.heading("3. Find both in the web UI, under Changes and Deleted");
    transcript.command("node-1", "etcd-lifeboat ui backups");
    ensure!(
        node.command("ui backups").status()?.success(),
        "the UI failed"
    );
    Ok(())
}
