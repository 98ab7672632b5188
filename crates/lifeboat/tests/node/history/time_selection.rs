//! Tests how a time or revision on the command line resolves to a recovery point.

use crate::support::node::restore::{log_backup, read_log, read_log_of, refused, start_restored};
use crate::support::node::{BackupServerProcess, backup_once, lifeboat, text, told, wait_until};
use etcd_file::protobuf_wire::write_varint;
use jiff::{SignedDuration, Timestamp};
use repository::change_log::ChangeLog;
use repository::directory::Repository;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::{PreparedMember, TestEtcd};

#[test]
fn a_revision_that_exists_twice_after_a_restore_is_not_guessed() {
    let Some(binaries) = require_default() else {
        return;
    };
    let first = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let put = |server: &TestEtcd, value: &str| server.client().put(b"key", value.as_bytes());
    put(&first, "common");
    let common = put(&first, "common, too");
    let base = first.snapshot("base.db", &[]);
    read_log(dir.path(), &base, 0);
    let twice = put(&first, "of the first life");
    put(&first, "lost");
    read_log(dir.path(), &first.snapshot("first.db", &[]), 5);
    // Restore without a revision bump, as other tools do, so that revisions are reused.
    let member = PreparedMember::new(&binaries);
    let restore = Command::new(binaries.etcdutl.as_ref().unwrap_or(&binaries.etcdctl))
        .args(["snapshot", "restore", text(&base), "--data-dir"])
        .arg(member.data_dir())
        .args(member.flags())
        .output()
        .unwrap();
    assert!(restore.status.success(), "{}", told(&restore));
    let second = PreparedMember::start(vec![member]).remove(0);
    assert_eq!(put(&second, "of the second life"), twice);
    put(&second, "newest");
    read_log(dir.path(), &second.snapshot("second.db", &[]), 10);

    let backups = ["--backup-path", text(dir.path())];
    let value_at = |flags: [&str; 2]| {
        let flags = [&backups[..], &flags].concat();
        let (restored, _) = start_restored(&binaries, text(&base), &flags);
        restored.etcdctl_ok(&["get", "key", "--print-value-only"])
    };
    let at = |minutes: i64| Timestamp::from_second(1_800_000_000 + minutes * 60).unwrap();
    assert_eq!(value_at(["--to", &at(5).to_string()]), "lost\n");
    assert_eq!(value_at(["--to", &at(10).to_string()]), "newest\n");
    assert_eq!(
        value_at(["--to-revision", &common.to_string()]),
        "common, too\n"
    );
    let data_dir = dir.path().join("etcd");
    let flags = [
        "--data-dir",
        text(&data_dir),
        "--to-revision",
        &twice.to_string(),
    ];
    let (_, told) = refused(&[&[text(&base)][..], &backups, &flags].concat());
    assert!(told.contains("is ambiguous: etcd reached it at"), "{told}");
}

/// The Lease of a node, as its kubelet writes it every 10 s.
fn node_lease(at: Timestamp) -> Vec<u8> {
    let field =
        |number: u8, content: &[u8]| [&[number << 3 | 2, content.len() as u8], content].concat();
    let mut time = vec![1 << 3];
    write_varint(&mut time, at.as_second() as u64);
    let lease = field(2, &field(4, &time));
    [&b"k8s\0"[..], &field(1, b""), &field(2, &lease)].concat()
}

#[test]
fn a_time_between_two_readings_is_found_by_the_leases_of_nodes() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let client = server.client();
    let dir = TempDir::new().unwrap();
    client.put(b"/registry/pods/shop/web", b"0");
    let base = server.snapshot("base.db", &[]);
    read_log(dir.path(), &base, 0);
    let at = |second: i64| Timestamp::from_second(1_800_000_000 + second).unwrap();
    for second in (10..300).step_by(10) {
        client.put(
            b"/registry/leases/kube-node-lease/node1",
            &node_lease(at(second)),
        );
        client.put(b"/registry/pods/shop/web", second.to_string().as_bytes());
    }
    read_log(dir.path(), &server.snapshot("later.db", &[]), 5);
    for (second, value) in [(0, "0"), (9, "0"), (25, "10"), (125, "110"), (299, "280")] {
        let flags = [
            "--backup-path",
            text(dir.path()),
            "--to",
            &at(second).to_string(),
        ];
        let (restored, _) = start_restored(&binaries, text(&base), &flags);
        let found = restored.etcdctl_ok(&["get", "/registry/pods/shop/web", "--print-value-only"]);
        assert_eq!(found.trim(), value, "{second}");
    }
}

#[test]
fn a_server_keeps_what_latest_and_a_time_need() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let client = server.client();
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    client.put(b"/registry/pods/shop/web", b"old");
    let data_dir = server.data_dir();
    let flags = ["--schedule", "@every 8760h", "--data-dir", text(&data_dir)];
    let agent = BackupServerProcess::start_as(
        |command| {
            command.env("LIFEBOAT_TEST_READ_CHANGES_EVERY_S", "1");
        },
        &server,
        &repository,
        dir.path(),
        &flags,
    );
    let log =
        || Repository::open(&repository).map(|repository| ChangeLog::for_repository(&repository));
    let logged = || Some(log().ok()?.list_segments().ok()?.last()?.name.to.main());
    let wait_for = |revision: i64| {
        wait_until("the change log", || (logged()? >= revision).then_some(()));
    };
    wait_for(2);
    client.put(b"/registry/pods/shop/web", b"new");
    let alive = client.put(b"/registry/pods/shop/db", b"new");
    wait_for(alive);
    let before = Timestamp::now() + SignedDuration::from_secs(1);
    std::thread::sleep(Duration::from_secs(2));
    client.delete(b"/registry/pods/shop/", b"/registry/pods/shop0");
    let last = client.put(b"after", b"1");
    wait_for(last);
    drop(agent);

    let backups = ["--backup-path", text(&repository)];
    let listed = told(&lifeboat(&[&["list"][..], &backups].concat()));
    assert!(
        listed.contains("Recovery window: ")
            && listed.contains("point in this window, run `cluster-restore latest --at TIME`"),
        "{listed}"
    );
    let time = before.to_string();
    for moment in [["--to", &time], ["--to-revision", &alive.to_string()]] {
        let flags = [&backups[..], &moment, &["--bump-revision", "auto"]].concat();
        let (restored, result) = start_restored(&binaries, "latest", &flags);
        assert_eq!(result["to_revision"], alive, "{result}");
        let found = restored.etcdctl_ok(&["get", "/registry/pods", "--prefix"]);
        assert_eq!(
            found,
            "/registry/pods/shop/db\nnew\n/registry/pods/shop/web\nnew\n"
        );
        assert!(restored.client().put(b"new", b"1") > 1_000_000_000);
    }

    let now = server.snapshot("now.db", &[]);
    let diff = [&["diff", text(&now), "latest", "--to", &time][..], &backups].concat();
    let diff = told(&lifeboat(&diff));
    assert!(
        diff.contains("added") && diff.contains("/registry/pods/shop/web"),
        "{diff}"
    );

    let far = |time: &str| {
        let data_dir = dir.path().join("etcd");
        let flags = ["latest", "--to", time, "--data-dir", text(&data_dir)];
        refused(&[&flags[..], &backups].concat())
    };
    let (_, told) = far("2100-01-01T00:00:00Z");
    assert!(told.contains(&format!("--at-revision {last}")), "{told}");
    let (_, told) = far("2001-01-01T00:00:00Z");
    assert!(told.contains("use the earliest recovery point"), "{told}");
    assert_eq!(far("yesterday evening").0, 2);
}

#[test]
fn any_time_after_first_backup_of_empty_etcd_is_restorable() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    assert!(backup_once(&server, dir.path(), &[]).status.success());
    let first = server.client().put(b"key", b"first");
    server.client().put(b"key", b"second");
    let repository = Repository::open(dir.path()).unwrap();
    let empty = repository.entries().unwrap().remove(0);
    let empty = empty.metadata().unwrap();
    // The log is read for the first time an hour later.
    let minutes = (empty.started_at.as_second() - 1_800_000_000) / 60 + 60;
    let cluster_id = u64::from_str_radix(&empty.member.cluster_id, 16).unwrap();
    let later = server.snapshot("later.db", &[]);
    read_log_of(
        &ChangeLog::for_repository(&repository),
        cluster_id,
        &later,
        minutes,
    );
    let backups = ["--backup-path", text(dir.path())];
    let value_at = |flag: &str, moment: &str| {
        let flags = [&backups[..], &[flag, moment]].concat();
        let (restored, _) = start_restored(&binaries, "latest", &flags);
        restored.etcdctl_ok(&["get", "key", "--print-value-only"])
    };
    assert_eq!(value_at("--to-revision", &first.to_string()), "first\n");
    // The recovery window in `list` also covers the time before that first read.
    let between = empty.started_at + SignedDuration::from_mins(30);
    assert_eq!(value_at("--to", &between.to_string()), "");
}

#[test]
fn point_in_time_runbook_commands_run_as_printed() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    server.client().put(b"key", b"value");
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    assert!(backup_once(&server, &repository, &[]).status.success());
    std::fs::copy(server.snapshot("now.db", &[]), dir.path().join("now.db")).unwrap();
    let page = include_str!("../../../../../docs/runbooks/manual-restore.md");
    let (_, commands) = page.split_once("```sh moment\n").unwrap();
    let (commands, _) = commands.split_once("```").unwrap();
    let commands = commands
        .replace("2026-11-22T03:15:00Z", &log_backup(&repository))
        .replace("latest", "latest --backup-dir backups")
        .replace("diff /var/lib/etcd", "diff now.db")
        .replace("/var/lib/etcd", "etcd");
    let program = Path::new(env!("CARGO_BIN_EXE_etcd-lifeboat"));
    let path = std::env::var("PATH").unwrap();
    let output = Command::new("bash")
        .args(["-euc", &commands])
        .env(
            "PATH",
            format!("{}:{path}", text(program.parent().unwrap())),
        )
        .current_dir(dir.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{commands}: {}", told(&output));
    assert!(dir.path().join("etcd/member/snap/db").exists());
}
