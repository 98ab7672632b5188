//! Tests commands on an etcd shared by several API servers, each with its own `--etcd-prefix`.

use crate::support::node;
use crate::support::node::restore::log_backup;
use crate::support::node::{backup_once, lifeboat, text, told};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use tempfile::TempDir;
use test_support::bolt_file::{BoltFileOptions, with_trailer, write};
use test_support::etcd_binaries::require_default;
use test_support::etcd_client::BlockingEtcdClient;
use test_support::etcd_content::MvccModel;
use test_support::etcd_server::TestEtcd;

fn config_map(namespace: &str, value: &str) -> Vec<u8> {
    let map = json!({
        "kind": "ConfigMap", "apiVersion": "v1",
        "metadata": {"name": "web", "namespace": namespace}, "data": {"of": value},
    });
    map.to_string().into_bytes()
}

/// A snapshot with a ConfigMap `shop/web` under each of these roots. Its content is the root.
fn snapshot(dir: &TempDir, roots: &[&str]) -> PathBuf {
    let mut store = MvccModel::default();
    store.put(b"compact_rev_key", b"1");
    for root in roots {
        let key = format!("{root}/configmaps/shop/web");
        store.put(key.as_bytes(), &config_map("shop", root));
        let key = format!("{root}/namespaces/default");
        let namespace = json!({
            "kind": "Namespace", "apiVersion": "v1", "metadata": {"name": "default"},
        });
        store.put(key.as_bytes(), namespace.to_string().as_bytes());
    }
    let path = dir.path().join(format!("{}.db", roots.len()));
    let database = write(&store.database(), &BoltFileOptions::default());
    std::fs::write(&path, with_trailer(database)).unwrap();
    path
}

/// The exit code and all that `get` prints.
fn get(args: &[&str], from: &Path) -> (i32, String) {
    let from = ["--from", text(from), "-o", "yaml"];
    let output = lifeboat(&[&["get"], args, &from].concat());
    (output.status.code().unwrap(), told(&output))
}

const WEB: [&str; 3] = ["configmap/web", "-n", "shop"];
const ALL: [&str; 2] = ["all", "-A"];

#[test]
fn the_objects_of_the_only_api_server_are_found_whatever_its_prefix_is() {
    let dir = TempDir::new().unwrap();
    for root in [
        "/registry",
        "/kubernetes.io",
        "/default_tenant-a",
        "/tenant-a/registry",
        "/registry/tenant-a",
        "/clusters/prod.example.com",
        "",
    ] {
        let snapshot = snapshot(&dir, &[root]);
        for what in [&WEB[..], &ALL] {
            let (code, told) = get(what, &snapshot);
            assert_eq!(code, 0, "{root}: {told}");
            assert!(told.contains("name: web"), "{root}: {told}");
        }
    }
}

#[test]
fn etcd_prefix_flag_selects_one_of_several_api_servers() {
    let dir = TempDir::new().unwrap();
    let tenants = ["/default_tenant-a", "/default_tenant-b", "/c/registry"];
    let snapshot = snapshot(&dir, &tenants);
    for what in [&WEB[..], &ALL] {
        let (code, told) = get(what, &snapshot);
        assert_eq!(code, 1, "{told}");
        for name in tenants.iter().chain(&["--etcd-prefix"]) {
            assert!(told.contains(name), "{told}");
        }
        // The prefix is normalized as the API server normalizes it.
        for prefix in [
            "/default_tenant-b",
            "default_tenant-b",
            "//default_tenant-b/",
        ] {
            let flag = ["--etcd-prefix", prefix];
            let (code, told) = get(&[what, &flag].concat(), &snapshot);
            assert_eq!(code, 0, "{told}");
            assert!(told.contains("of: /default_tenant-b"), "{told}");
            assert!(!told.contains("tenant-a"), "{told}");
        }
        let (code, told) = get(&[what, &["--etcd-prefix=/typo"]].concat(), &snapshot);
        assert_eq!(code, 1, "{told}");
        assert!(told.contains("/default_tenant-a"), "{told}");
    }
}

#[test]
fn the_usual_prefix_counts_beside_others_and_an_empty_answer_names_them() {
    let dir = TempDir::new().unwrap();
    let snapshot = snapshot(&dir, &["/default_tenant-a", "/registry"]);
    for what in [&WEB[..], &ALL] {
        let (code, told) = get(what, &snapshot);
        assert_eq!(code, 0, "{told}");
        assert!(told.contains("of: /registry"), "{told}");
        assert!(!told.contains("tenant-a"), "{told}");
    }
    let (code, told) = get(&["all", "-n", "other"], &snapshot);
    assert_eq!(code, 1, "{told}");
    assert!(told.contains("/default_tenant-a"), "{told}");
    // `kubectl lifeboat` shows the error of a node that sends nothing else.
    let lines = ["get", "all", "-n", "other", "-o", "lines", "--from"];
    let output = lifeboat(&[&lines[..], &[text(&snapshot)]].concat());
    assert_eq!(output.status.code(), Some(1));
    assert!(output.stdout.is_empty(), "{}", node::told(&output));
}

#[test]
fn many_api_servers_are_counted_and_only_some_of_them_named() {
    let dir = TempDir::new().unwrap();
    let names: Vec<_> = (100..300).map(|tenant| format!("/ns_t{tenant}")).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let (code, told) = get(&ALL, &snapshot(&dir, &names));
    assert_eq!(code, 1, "{told}");
    assert!(
        told.contains("/ns_t100") && told.contains("195 more"),
        "{told}"
    );
    assert!(told.len() < 600, "{told}");
}

fn put(client: &BlockingEtcdClient, root: &str, value: &str) {
    let key = format!("{root}/configmaps/shop/web");
    client.put(key.as_bytes(), &config_map("shop", value));
}

#[test]
fn log_and_top_distinguish_api_servers() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let client = server.client();
    for root in ["/default_tenant-a", "/default_tenant-b"] {
        put(&client, root, "first");
        put(&client, root, "second");
    }
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let files = ["--host-root", text(dir.path())];
    let output = backup_once(&server, &repository, &files);
    assert!(output.status.success(), "{}", told(&output));
    log_backup(&repository);
    let ask = |args: &[&str]| {
        let output = lifeboat(&[args, &["--backup-path", text(&repository)]].concat());
        (output.status.code().unwrap(), told(&output))
    };
    let (code, log) = ask(&["log", "configmap/web", "-n", "shop"]);
    assert_eq!(code, 1, "{log}");
    assert!(log.contains("/default_tenant-b"), "{log}");
    let one = ["--etcd-prefix", "/default_tenant-b"];
    let (code, log) = ask(&[&["log", "configmap/web", "-n", "shop"], &one[..]].concat());
    assert_eq!(code, 0, "{log}");
    assert!(log.contains("data.of"), "{log}");

    let rows = |args: &[&str]| -> Vec<Value> {
        let args = [&["top", "--output", "json"], args].concat();
        let output = lifeboat(&[&args[..], &["--backup-path", text(&repository)]].concat());
        let top: Value = serde_json::from_slice(&output.stdout).unwrap();
        top["all"].as_array().unwrap().clone()
    };
    let all = rows(&[]);
    assert_eq!(all.len(), 2, "{all:?}");
    assert!(all.iter().all(|row| row["objects"] == 1), "{all:?}");
    let of_one = rows(&one);
    assert_eq!(of_one.len(), 1, "{of_one:?}");
    assert_eq!(of_one[0]["etcd_prefix"], "/default_tenant-b");
    let (_, table) = ask(&["top"]);
    assert!(table.contains("/default_tenant-a"), "{table}");
    let (code, table) = ask(&["top", "--etcd-prefix", "/typo"]);
    assert_eq!(code, 1, "{table}");
    assert!(table.contains("/default_tenant-a"), "{table}");
}

#[test]
fn objects_are_found_after_their_entire_prefix_is_deleted() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let client = server.client();
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let back_up = || {
        let output = backup_once(&server, &repository, &["--host-root", text(dir.path())]);
        assert!(output.status.success(), "{}", told(&output));
        log_backup(&repository);
    };
    put(&client, "/tenant-a/registry", "last");
    back_up();
    client.delete(b"/tenant-a/", b"/tenant-a0");
    let revision = client.put(b"compact_rev_key", b"1");
    back_up();
    server.etcdctl_ok(&["compact", "--physical", &revision.to_string()]);
    client.put(b"compact_rev_key", b"2");
    back_up();
    let args = ["get", "configmap/web", "-n", "shop", "-o", "yaml"];
    let when = [
        "--at",
        "before-deletion",
        "--backup-path",
        text(&repository),
    ];
    let told = told(&lifeboat(&[&args[..], &when].concat()));
    assert!(told.contains("of: last"), "{told}");
}
