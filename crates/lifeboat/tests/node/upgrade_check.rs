//! Tests that `upgrade-check` finds upgrade blockers from a node's backups alone.

use crate::support::node::{backup_once, command, lifeboat, text, told};
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;
use test_support::etcd_binaries::{EtcdMinorVersion, require, require_default};
use test_support::etcd_server::{PreparedMember, TestEtcd};

/// Stores a single Node and, unless `kubeadm` is empty, kubeadm's ConfigMap.
fn store_cluster(server: &TestEtcd, kubelet: &str, kubeadm: &str) {
    let client = server.client();
    let put = |key: &str, object: Value| {
        client.put(
            format!("/registry/{key}").as_bytes(),
            object.to_string().as_bytes(),
        );
    };
    put(
        "minions/node-1",
        json!({
            "apiVersion": "v1", "kind": "Node", "metadata": {"name": "node-1"},
            "status": {"nodeInfo": {"kubeletVersion": kubelet}},
        }),
    );
    if !kubeadm.is_empty() {
        put(
            "configmaps/kube-system/kubeadm-config",
            json!({
                "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "kubeadm-config", "namespace": "kube-system"},
                "data": {"ClusterConfiguration": kubeadm},
            }),
        );
    }
}

/// Returns the JSON output and the exit code of `upgrade-check`.
fn check(flags: &[&str]) -> (Value, i32) {
    let flags = [&["upgrade-check", "--output=json"], flags].concat();
    let output = lifeboat(&flags);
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

#[test]
fn stale_member_from_an_old_restore_is_found_before_the_upgrade() {
    let versions = [
        EtcdMinorVersion(3, 4),
        EtcdMinorVersion(3, 5),
        EtcdMinorVersion(3, 6),
    ]
    .map(require);
    let [Some(binaries), Some(next), Some(last)] = versions else {
        return;
    };
    let dir = TempDir::new().unwrap();
    let backups = dir.path().join("backups");
    let first = TestEtcd::start(&binaries);
    store_cluster(&first, "v1.33.2", "kubernetesVersion: v1.33.2");
    assert!(backup_once(&first, &backups, &[]).status.success());
    let here = ["--backup-path", text(&backups)];
    let (answer, code) = check(&here);
    assert_eq!((checks(&answer), code), (Vec::new(), 0), "{answer:#}");

    // Restore with `etcdctl` 3.4, which leaves the old member in the database.
    let snapshot = first.snapshot("before.db", &[]);
    let restored = PreparedMember::new(&binaries);
    let output = Command::new(&binaries.etcdctl)
        .env("ETCDCTL_API", "3")
        .args(["snapshot", "restore", text(&snapshot), "--data-dir"])
        .arg(restored.data_dir())
        .args(restored.flags())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", told(&output));
    let mut restored = PreparedMember::start(vec![restored]).remove(0);
    let backups = dir.path().join("restored");
    assert!(backup_once(&restored, &backups, &[]).status.success());
    let (answer, code) = check(&["--backup-path", text(&backups)]);
    assert_eq!(
        (checks(&answer), code),
        (vec!["etcd-removed-members"], 1),
        "{answer:#}"
    );

    // A bare snapshot lacks the member list that etcd reports.
    let (answer, code) = check(&["--from", text(&snapshot)]);
    assert_eq!((checks(&answer), code), (Vec::new(), 0), "{answer:#}");
    assert!(
        answer["not_checked"][0]
            .as_str()
            .unwrap()
            .starts_with("etcd membership")
    );
    let output = command(&["upgrade-check", "--to", "latest"])
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(2), "{}", told(&output));

    // The upgrade behaves as predicted. Newer releases of etcd 3.5 repair the member list.
    restored.stop();
    restored.restart(&next);
    let backups = dir.path().join("next");
    assert!(backup_once(&restored, &backups, &[]).status.success());
    let (answer, _) = check(&["--backup-path", text(&backups)]);
    let foretold = checks(&answer).len();
    restored.stop();
    restored.restart(&last);
    let listed = restored.etcdctl_ok(&["member", "list"]);
    assert_eq!(listed.lines().count(), 1 + foretold, "{listed}");
}

/// Takes a backup that includes a k3s server token. Returns the repository's path.
fn back_up(server: &TestEtcd, dir: &Path, token: &str) -> String {
    let config = dir.join("k3s");
    std::fs::create_dir_all(config.join("server")).unwrap();
    std::fs::write(config.join("server/token"), token).unwrap();
    let backups = dir.join("backups");
    let output = backup_once(server, &backups, &["--config-dir", text(&config)]);
    assert!(output.status.success(), "{}", told(&output));
    text(&backups).into()
}

#[test]
fn mismatched_bootstrap_token_is_reported() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    store_cluster(&server, "v1.35.2+k3s1", "");
    // `printf secret | sha256sum`
    server
        .client()
        .put(b"/bootstrap/2bb80d537b1d", b"salt:data");
    let dir = TempDir::new().unwrap();
    let backups = back_up(&server, dir.path(), "K10c0ffee::server:secret\n");
    let (answer, code) = check(&["--backup-path", &backups]);
    assert_eq!((checks(&answer), code), (Vec::new(), 0), "{answer:#}");
    let backups = back_up(&server, dir.path(), "K10c0ffee::server:other\n");
    let (answer, code) = check(&["--backup-path", &backups]);
    assert_eq!(
        (checks(&answer), code),
        (vec!["bootstrap-token"], 1),
        "{answer:#}"
    );
    // For an unknown release, the output warns that removed features cannot be checked.
    let output = lifeboat(&["upgrade-check", "--to=1.99", "--backup-path", &backups]);
    assert!(
        told(&output).contains("features removed in Kubernetes 1.99"),
        "{}",
        told(&output)
    );
}

#[test]
fn v2_data_is_reported_before_etcd_refuses_to_start() {
    let versions = [EtcdMinorVersion(3, 5), EtcdMinorVersion(3, 6)].map(require);
    let [Some(binaries), Some(next)] = versions else {
        return;
    };
    let mut prepared = PreparedMember::new(&binaries);
    prepared.flag("--enable-v2");
    prepared.flag("--snapshot-count=5");
    let mut server = PreparedMember::start(vec![prepared]).remove(0);
    store_cluster(&server, "v1.33.2", "kubernetesVersion: v1.33.2");
    let dir = TempDir::new().unwrap();
    let found = |name: &str| {
        let backups = dir.path().join(name);
        assert!(backup_once(&server, &backups, &[]).status.success());
        let checked = lifeboat(&["verify", "--backup-path", text(&backups), "latest"]);
        let said = told(&checked).contains("etcd contains legacy v2 API data");
        let (answer, _) = check(&["--backup-path", text(&backups)]);
        (checks(&answer).contains(&"etcd-v2-data"), said)
    };
    assert_eq!(found("before"), (false, false));

    let old_api = |command: &[&str]| {
        let mut etcdctl = Command::new(&binaries.etcdctl);
        etcdctl
            .env("ETCDCTL_API", "2")
            .args(["--endpoints", &server.endpoint]);
        let output = etcdctl.args(command).output().unwrap();
        assert!(output.status.success(), "{}", told(&output));
    };
    old_api(&["set", "/network/config", "10.0.0.0/8"]);
    assert_eq!(found("with"), (true, true));

    // With the v2 API disabled, the data exists only in the Raft snapshot.
    for value in 0..20_u8 {
        server.client().put(b"/registry/more", &[value]);
    }
    let data = server.data_dir();
    server.stop();
    let output = Command::new("timeout")
        .args(["20", text(&next.etcd), "--data-dir", text(&data)])
        .args([
            "--listen-client-urls=http://127.0.0.1:0",
            "--advertise-client-urls=http://127.0.0.1:0",
        ])
        .args(["--listen-peer-urls=http://127.0.0.1:0"])
        .output()
        .unwrap();
    assert!(
        told(&output).contains("detected disallowed custom content in v2store"),
        "{}",
        told(&output)
    );
}
