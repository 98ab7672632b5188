//! Tests that the server and the `verify` commands find wrong changes, and accept correct ones.

use super::fixture::{
    CONTINUOUS, NO_SCHEDULE, Node, metric, settle, wait_for_metric, wait_for_uploads,
};
use crate::support::node::restore::{start_restored, take_into_log};
use crate::support::node::{backup_once, names, text};
use jiff::Timestamp;
use repository::change_log::{ChangeLog, SnapshotClusterAndTime};
use rstest::rstest;
use serde_json::Value;
use test_support::etcd_binaries::{EtcdMinorVersion, require, require_default};

const MISMATCHED: &str = "change_log_mismatched_segments";
const VERIFIED: &str = "change_log_verified_changes_total";

#[rstest]
fn a_correct_log_matches_every_backup(#[values(4, 5, 6, 7)] minor: u32) {
    let Some(binaries) = require(EtcdMinorVersion(3, minor)) else {
        return;
    };
    let node = Node::new(&binaries, false);
    let (server, client) = (node.serve(&["--schedule=@every 2s"]), node.etcd.client());
    wait_for_metric(&server, VERIFIED, 1.0);
    client.compact(client.put(b"a", b"compacted"));
    client.grant_lease(1, 3600);
    node.etcd
        .etcdctl_ok(&["put", "leased", "value", "--lease=1"]);
    client.put(b"a", b"");
    client.put(b"b", &vec![7; 1 << 20]);
    client.delete(b"a", b"c");
    client.revoke_lease(1);
    wait_for_metric(&server, VERIFIED, 7.0);
    settle(&server, "local");
    assert!(
        ChangeLog::inside(&node.path("backups"))
            .mismatched_segments()
            .is_empty()
    );
}

#[test]
fn excluded_keys_large_values_and_a_rolled_forward_database_are_no_mismatch() {
    let Some(binaries) = require_default() else {
        return;
    };
    let mut node = Node::new(&binaries, false);
    let backups = node.path("backups");
    assert!(backup_once(&node.etcd, &backups, &[]).status.success());
    let status: Value =
        serde_json::from_str(&node.etcd.etcdctl_ok(&["get", "a", "-w", "json"])).unwrap();
    let log = ChangeLog::inside(&backups).with_excluded_prefixes(Some(vec!["excluded".into()]));
    let origin = SnapshotClusterAndTime {
        cluster_id: status["header"]["cluster_id"].as_u64().unwrap(),
        at: Timestamp::now(),
    };
    take_into_log(&log, &node.etcd.snapshot("first.db", &[]), &origin);
    for is_restored in [false, true] {
        if is_restored {
            let flags = [
                "--backup-dir",
                text(&backups),
                "--at-revision=6",
                "--bump-revision=1000",
                "--mark-compacted",
            ];
            let oldest = names(&backups, "backup").into_iter().min().unwrap();
            node.etcd = start_restored(&binaries, &oldest, &flags).0;
        } else {
            node.etcd.client().put(b"key", &vec![0; 9 << 20]);
        }
        for key in ["key", "excluded", "key"] {
            node.etcd.client().put(key.as_bytes(), b"value");
        }
        assert!(backup_once(&node.etcd, &backups, &[]).status.success());
        wait_for_metric(&node.serve(&[NO_SCHEDULE]), VERIFIED, 2.0);
        assert!(log.mismatched_segments().is_empty());
    }
}

/// The watch resumes after a rollback if etcd has repeated the log's last change.
#[rstest]
#[case::different_value("put b old", "put b new", true)]
#[case::missing_change("del a", "del a c", false)]
#[case::extra_change("del a c", "del a", false)]
fn a_log_that_disagrees_with_a_backup_is_reported_and_not_used(
    #[case] logged: &str,
    #[case] actual: &str,
    #[case] is_scheduled: bool,
) {
    let Some(binaries) = require_default() else {
        return;
    };
    let mut node = Node::new(&binaries, false);
    let backups = node.path("backups");
    let write = |node: &Node, change: &str| {
        node.etcd.client().put(b"a", b"value");
        node.etcd.client().put(b"b", b"value");
        node.etcd.etcdctl_ok(&change.split(' ').collect::<Vec<_>>());
        node.etcd.client().put(b"last", b"value") - 1
    };
    let server = node.serve(&[NO_SCHEDULE, CONTINUOUS]);
    settle(&server, "offsite");
    write(&node, logged);
    settle(&server, "offsite");
    drop(server);
    node.roll_back();
    let revision = write(&node, actual).to_string();
    assert!(is_scheduled || backup_once(&node.etcd, &backups, &[]).status.success());
    let server = node.serve(&[
        if is_scheduled {
            "--schedule=@every 4s"
        } else {
            NO_SCHEDULE
        },
        CONTINUOUS,
    ]);
    wait_for_metric(&server, MISMATCHED, 1.0);
    wait_for_uploads(&server, 1);
    node.etcd.client().put(b"later", b"value");
    settle(&server, "offsite");
    assert_eq!(metric(&server, "change_log_failing"), 0.0);
    drop(server);

    let all = ["get", "", "--prefix"];
    assert_eq!(
        node.restore_offsite().etcdctl_ok(&all),
        node.etcd.etcdctl_ok(&all)
    );
    let point = format!("--at-revision={revision}");
    let (restored, _) = start_restored(
        &binaries,
        "latest",
        &[&point, "--backup-dir", text(&backups)],
    );
    let then = ["get", "", "--prefix", "--rev", &revision];
    assert_eq!(restored.etcdctl_ok(&all), node.etcd.etcdctl_ok(&then));
    // The wrong changes had been uploaded. Correct ones may have been uploaded since.
    let line = format!(
        "restore URL {point} --offsite-key=private --backup-dir=none --to-snapshot=then.db"
    );
    if node.output(&line).status.success() {
        let (restored, _) = start_restored(&binaries, text(&node.path("then.db")), &[]);
        assert_eq!(restored.etcdctl_ok(&all), node.etcd.etcdctl_ok(&then));
    }
}

#[test]
fn verify_covers_the_changes_that_a_restore_would_use() {
    let Some(binaries) = require_default() else {
        return;
    };
    let mut node = Node::new(&binaries, false);
    let server = node.serve(&[NO_SCHEDULE, CONTINUOUS]);
    settle(&server, "offsite");
    for value in [b"1", b"2", b"3"] {
        node.etcd.client().put(b"key", value);
        settle(&server, "offsite");
    }
    drop(server);
    let verify = |node: &Node, source: &str, code| {
        let json = node.run(
            &format!("verify {source} --backup-dir backups -o json"),
            code,
        );
        let report: Value = serde_json::from_str(&json).unwrap();
        let check = report["checks"].as_array().unwrap().last().unwrap().clone();
        assert_eq!(check["name"], "changes");
        assert_eq!([&report["ok"], &check["ok"]], [&Value::Bool(code == 0); 2]);
        check
    };
    let verify_offsite = |node: &Node, code| {
        for flags in ["", " --all"] {
            node.run(
                &format!("offsite verify URL --offsite-key private{flags}"),
                code,
            );
        }
        assert_eq!(node.path("tmp").read_dir().unwrap().count(), 0);
    };
    verify_offsite(&node, 0);
    node.run(
        "offsite fetch URL latest --newest --to fetched --offsite-key private",
        0,
    );
    let backups = node.path("backups");
    let download = format!("fetched/{}", names(&backups, "backup")[0]);
    for (source, root) in [("latest", "backups"), (&download, &download)] {
        assert!(verify(&node, source, 0)["warnings"].is_null());
        let log = ChangeLog::inside(&node.path(root));
        let segments = log.list_segments().unwrap();
        let middle = segments.iter().find(|own| own.name.to.main() >= 4).unwrap();
        let path = log.dir().join(middle.name.to_string());
        let intact = std::fs::read(&path).unwrap();
        for offset in [10, intact.len() - 30] {
            let mut bytes = intact.clone();
            bytes[offset] ^= 1;
            std::fs::write(&path, bytes).unwrap();
            verify(&node, source, 1);
        }
        if source == "latest" {
            std::fs::remove_file(&path).unwrap();
            assert!(verify(&node, source, 0)["warnings"].is_array());
        }
        std::fs::write(&path, intact).unwrap();
    }

    // The changes are intact, but do not continue the backup of a history that has diverged.
    node.roll_back();
    node.etcd.client().put(b"key", b"other");
    assert!(backup_once(&node.etcd, &backups, &[]).status.success());
    node.run(
        "offsite copy URL --recipients public --backup-dir backups",
        0,
    );
    verify_offsite(&node, 1);
    let other = names(&backups, "backup").into_iter().max().unwrap();
    std::fs::rename(
        node.path(&download).join(".changes"),
        backups.join(&other).join(".changes"),
    )
    .unwrap();
    verify(&node, &other, 1);
}
