//! Tests the backups that preserve what the change log cannot record.

use super::fixture::{NO_SCHEDULE, Node, settle, wait_for_uploads};
use crate::support::node::{http_get, names};
use rstest::rstest;
use test_support::etcd_binaries::{EtcdMinorVersion, require, require_default};
use test_support::etcd_server::TestEtcd;

/// The common name in the client certificate of a test member.
const CERTIFICATE_USER: &str = "rcgen self signed cert";

fn add_administrators(etcd: &TestEtcd, users: &[&str]) {
    etcd.etcdctl_ok(&["role", "add", "root"]);
    for user in users {
        etcd.etcdctl_ok(&["user", "add", &format!("{user}:secret")]);
        etcd.etcdctl_ok(&["user", "grant-role", user, "root"]);
    }
}

/// With a certificate, none of the server's requests fails when authentication is enabled.
#[rstest]
fn authentication_is_on_after_an_offsite_restore(#[values(4, 5, 6, 7)] minor: u32) {
    let Some(binaries) = require(EtcdMinorVersion(3, minor)) else {
        return;
    };
    let node = Node::new(&binaries, true);
    wait_for_uploads(&node.serve(&[NO_SCHEDULE]), 1);
    add_administrators(&node.etcd, &["root", CERTIFICATE_USER]);
    let server = node.serve(&[NO_SCHEDULE]);
    wait_for_uploads(&server, 1);
    node.etcd.etcdctl_ok(&["auth", "enable"]);
    wait_for_uploads(&server, 2);
    let restored = node.restore_offsite();
    assert!(
        restored
            .etcdctl_ok(&["--user=root:secret", "get", "first"])
            .contains("value")
    );
    assert!(!restored.etcdctl(&["get", "first"]).status.success());
}

#[test]
fn only_auth_changes_cause_backups_and_frequent_ones_are_deferred() {
    let Some(binaries) = require_default() else {
        return;
    };
    let node = Node::new(&binaries, false);
    let backups = || names(&node.path("backups"), "backup").len();
    // Returns the numbers of Raft entries and of failed requests.
    let load = || {
        let (_, body) = http_get(node.etcd.endpoint.trim_start_matches("http://"), "/metrics");
        [
            "etcd_server_proposals_committed_total",
            "grpc_server_handled_total",
        ]
        .map(|name| {
            let lines = body
                .lines()
                .filter(|line| line.starts_with(name) && !line.contains("\"OK\""));
            lines
                .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
                .sum::<u64>()
        })
    };
    let server = node.serve(&[NO_SCHEDULE]);
    wait_for_uploads(&server, 1);
    settle(&server, "local");
    let [entries, failures] = load();
    for lease in 1..=2 {
        node.etcd.client().grant_lease(lease, 3600);
        settle(&server, "local");
    }
    assert_eq!((backups(), load()), (1, [entries + 2, failures]));
    for (role, uploads) in [("a", 2), ("b", 3), ("c", 3)] {
        node.etcd.etcdctl_ok(&["role", "add", role]);
        wait_for_uploads(&server, uploads);
    }
    settle(&server, "local");
    settle(&server, "local");
    assert_eq!(backups(), 3);
    drop(server);
    wait_for_uploads(&node.serve(&[NO_SCHEDULE]), 1);
    assert_eq!(
        node.restore_offsite().etcdctl_ok(&["role", "list"]),
        "a\nb\nc\n"
    );
}

#[test]
fn a_new_incarnation_is_backed_up_and_uploaded_and_the_old_log_is_kept() {
    let Some(binaries) = require_default() else {
        return;
    };
    let mut node = Node::new(&binaries, false);
    node.etcd.client().put(b"key", b"old");
    let server = node.serve(&[NO_SCHEDULE]);
    wait_for_uploads(&server, 1);
    node.etcd.client().put(b"key", b"logged");
    settle(&server, "local");
    drop(server);
    node.roll_back();
    node.etcd.client().put(b"key", b"new");
    let server = node.serve(&[NO_SCHEDULE]);
    wait_for_uploads(&server, 1);
    settle(&server, "local");
    assert!(
        node.restore_offsite()
            .etcdctl_ok(&["get", "key"])
            .contains("new")
    );
    assert!(!server.log().contains("ERROR"), "{}", server.log());
    for name in names(&node.path("backups"), "backup") {
        node.run(&format!("verify {name} --backup-dir backups"), 0);
    }
}
