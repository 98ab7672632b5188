//! Tests that a restored database takes no more of etcd's quota than the original did.

use crate::support::node::restore::{read_log, restored, revision, start_restored};
use crate::support::node::{SmallDisk, backup_once, command, text, told};
use serde_json::Value;
use std::path::Path;
use test_support::etcd_binaries::require_default;
use test_support::etcd_client::TxnOperation;
use test_support::etcd_server::TestEtcd;

const LEASE: i64 = 7;

/// Writes values that are slightly larger than a page, and so are easy to store wastefully.
fn write_keys(server: &TestEtcd, hundreds: usize, lease: i64) -> i64 {
    let put = |key| TxnOperation::Put(format!("/{key:04}").into(), vec![1; 4200], lease);
    let batches = (0..hundreds).map(|batch| (batch * 100..batch * 100 + 100).map(put).collect());
    server.client().transact_many(batches);
    revision(server)
}

fn keys(server: &TestEtcd) -> Value {
    let all = server.etcdctl_ok(&["get", "", "--prefix", "-w", "json"]);
    serde_json::from_str::<Value>(&all).unwrap()["kvs"].take()
}

fn bytes(file: &Path) -> u64 {
    file.metadata().unwrap().len()
}

fn set_quota(server: &mut TestEtcd, bytes: u64) {
    server.stop();
    server.add_flags(vec![format!("--quota-backend-bytes={bytes}")]);
    server.restart(&server.binaries.clone());
}

#[test]
fn a_recovery_point_is_no_larger_than_the_defragmented_original() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let (client, log) = (server.client(), server.dir().join("backups"));
    std::fs::create_dir(&log).unwrap();
    write_keys(&server, 6, 0);
    let earlier = server.snapshot("earlier.db", &[]);
    read_log(&log, &earlier, 0);
    client.grant_lease(LEASE, 3600);
    write_keys(&server, 5, LEASE);
    client.delete(b"/0490", b"/0510");
    let point = revision(&server);
    // This shows whether etcd continues the key's version, creation revision and lease.
    let update = || {
        [TxnOperation::PutKeepingLease(
            b"/0001".into(),
            b"new".into(),
        )]
    };
    client.transact(update());
    let later = server.snapshot("later.db", &[]);
    read_log(&log, &later, 5);
    client.compact(point);
    client.defragment();
    let limit = bytes(&server.snapshot("defragmented.db", &[]));

    let flags = [
        "--backup-dir",
        text(&log),
        "--at-revision",
        &point.to_string(),
    ];
    for source in [&earlier, &later] {
        let [first, second] = ["first", "second"].map(|name| {
            let out = source.with_extension(name);
            restored(&[&[text(source), "--to-snapshot", text(&out)][..], &flags].concat());
            std::fs::read(&out).unwrap()
        });
        assert!(first.len() as u64 <= limit, "{} > {limit}", first.len());
        assert!(first == second, "all members must get the same database");
    }
    let (mut member, _) = start_restored(&binaries, text(&earlier), &flags);
    set_quota(&mut member, limit);
    member.client().transact(update());
    assert!(keys(&member) == keys(&server));
}

#[test]
fn a_backup_just_below_its_quota_accepts_writes_and_keeps_its_history() {
    let Some(binaries) = require_default() else {
        return;
    };
    let mut server = TestEtcd::start(&binaries);
    let first = write_keys(&server, 3, 0);
    write_keys(&server, 3, 0);
    let roughly = bytes(&server.snapshot("before.db", &[])) / 20 * 21;
    set_quota(&mut server, roughly);
    let dir = server.dir().join("backups");
    assert!(backup_once(&server, &dir, &[]).status.success());
    let (mut member, _) = start_restored(&binaries, "latest", &["--backup-dir", text(&dir)]);
    set_quota(&mut member, bytes(&server.snapshot("after.db", &[])) + 1024);
    assert!(keys(&member) == keys(&server));
    member.etcdctl_ok(&["get", "/0001", "--rev", &first.to_string()]);
    assert!(member.client().put_unless_full(b"/new", b""));
}

#[test]
fn the_free_space_check_counts_the_changes_after_the_backup() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let [log, small] = ["backups", "small"].map(|name| server.dir().join(name));
    std::fs::create_dir(&log).unwrap();
    std::fs::create_dir(&small).unwrap();
    let Some(disk) = SmallDisk::mount(&small, 2) else {
        return;
    };
    server.client().put(b"/first", b"");
    let base = server.snapshot("base.db", &[]);
    read_log(&log, &base, 0);
    let [fits, too_large] = [3, 6].map(|hundreds| write_keys(&server, hundreds, 0).to_string());
    read_log(&log, &server.snapshot("later.db", &[]), 5);
    let restore = |revision: &str| {
        let mut restore = command(&["restore", text(&base), "--at-revision", revision]);
        restore.args(["--backup-dir", text(&log), "--to-snapshot", text(&disk.0)]);
        restore.env("TMPDIR", server.dir()).output().unwrap()
    };
    let refusal = told(&restore(&too_large));
    assert!(refusal.contains("not enough space"), "{refusal}");
    assert_eq!(disk.0.read_dir().unwrap().count(), 0);
    assert!(restore(&fits).status.success());
}
