//! Tests that a torn copy of a running member's database, which mixes several of its states, is
//! never reported as verified.

use crate::support::node::{lifeboat, list, text, told};
use serde_json::{Value, json};
use std::process::Output;
use tempfile::TempDir;
use test_support::bolt_file::{BoltFileOptions, with_trailer, write};
use test_support::etcd_content::{MvccModel, revision};
use test_support::lying_member::{LyingMember, SnapshotMisbehavior};

const MISSING: &str = "records are missing between revisions 49/0 and 51/0";

fn store() -> MvccModel {
    let mut store = MvccModel::default();
    for number in 0..100u32 {
        store.put(&number.to_be_bytes(), &[7; 500]);
    }
    store
}

/// A database whose pages and records are all intact, but one record is missing.
fn torn() -> Vec<u8> {
    let mut store = store();
    store.records.remove(&revision(50, 0)).unwrap();
    write(&store.database(), &BoltFileOptions::default())
}

fn json_of(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", told(output)))
}

#[test]
fn a_torn_copy_is_neither_verified_nor_restored() {
    let dir = TempDir::new().unwrap();
    let (raw, snapshot) = (dir.path().join("db"), dir.path().join("snapshot.db"));
    std::fs::write(&raw, torn()).unwrap();
    std::fs::write(&snapshot, with_trailer(torn())).unwrap();
    let data_dir = dir.path().join("data");
    for (file, flag) in [(&raw, Some("--skip-hash-check")), (&snapshot, None)] {
        let output = lifeboat(&["verify", "--level", "content", text(file)]);
        assert_eq!(output.status.code(), Some(1));
        assert!(told(&output).contains(MISSING), "{}", told(&output));
        let args = ["restore", text(file), "--data-dir", text(&data_dir)];
        let output = lifeboat(&[&args[..], flag.as_slice()].concat());
        assert_eq!(output.status.code(), Some(1));
        assert!(told(&output).contains(MISSING), "{}", told(&output));
        assert!(!data_dir.exists());
    }
}

#[test]
fn database_without_a_sha256_is_intact_but_unverified() {
    let dir = TempDir::new().unwrap();
    let raw = dir.path().join("db");
    std::fs::write(
        &raw,
        write(&store().database(), &BoltFileOptions::default()),
    )
    .unwrap();
    let verify = ["verify", "--level", "content", text(&raw)];
    let output = lifeboat(&verify);
    assert!(output.status.success(), "{}", told(&output));
    let report = told(&output);
    assert!(
        report.contains("db: intact, but completeness could not be verified\n"),
        "{report}"
    );
    assert!(
        report.contains("normal for a database file copied from a stopped member"),
        "{report}"
    );
    let report = json_of(&lifeboat(&[&verify[..], &["--output", "json"]].concat()));
    assert_eq!(report["ok"], true);
    assert_eq!(report["checks"][0]["ok"], Value::Null);

    let data_dir = dir.path().join("data");
    let restore = ["restore", text(&raw), "--data-dir", text(&data_dir)];
    let output = lifeboat(&restore);
    assert_eq!(output.status.code(), Some(1));
    assert!(
        told(&output)
            .contains("If it is a database file from a stopped member, use --skip-hash-check"),
        "{}",
        told(&output)
    );
    let output = lifeboat(&[&restore[..], &["--skip-hash-check"]].concat());
    assert!(output.status.success(), "{}", told(&output));
    let report = told(&output);
    assert!(report.contains("possibly incomplete"), "{report}");
    assert!(
        report.contains("if it was copied from a stopped member"),
        "{report}"
    );
    assert!(!report.contains(", verified ("), "{report}");
}

#[test]
fn etcd_reset_is_reported_once_despite_incomplete_backups() {
    let dir = TempDir::new().unwrap();
    let back_up = |database: Vec<u8>| {
        let member = LyingMember::start(SnapshotMisbehavior::None(with_trailer(database)));
        let to = ["--backup-dir", text(dir.path()), "--min-free", "1"];
        let from = ["--endpoints", &member.endpoint];
        told(&lifeboat(&[&["cluster-backup"], &to[..], &from].concat()))
    };
    let mut longer = store();
    longer.put(b"another", b"key");
    let message = "revision on this node dropped";
    let log = back_up(write(&longer.database(), &BoltFileOptions::default()));
    assert!(!log.contains(message), "{log}");
    let log = back_up(write(&store().database(), &BoltFileOptions::default()));
    assert!(log.contains(message), "{log}");
    let log = back_up(torn());
    assert!(log.contains(MISSING) && !log.contains(message), "{log}");
}

#[test]
fn an_incomplete_backup_is_kept_and_reported_and_does_not_count() {
    let member = LyingMember::start(SnapshotMisbehavior::None(with_trailer(torn())));
    let dir = TempDir::new().unwrap();
    let backups = text(dir.path());
    let args = ["cluster-backup", "--backup-dir", backups, "--min-free", "1"];
    for _ in 0..2 {
        let output = lifeboat(&[&args[..], &["--endpoints", &member.endpoint]].concat());
        let log = told(&output);
        assert_eq!(output.status.code(), Some(1), "{log}");
        assert!(log.contains("retrying the backup: "), "{log}");
        assert!(log.contains(MISSING), "{log}");
        // Only one incomplete backup is retained, or they would fill the disk.
        let listed = list(dir.path());
        assert_eq!(listed.len(), 1, "{listed:?}");
        assert_eq!(listed[0]["verified"], json!(["trailer", "structure"]));
        let problem = listed[0]["problem"].as_str().unwrap();
        assert!(problem.contains(MISSING), "{problem}");
    }
    let data_dir = dir.path().join("data");
    let restore = ["restore", "latest", "--backup-path", backups];
    let output = lifeboat(&[&restore[..], &["--data-dir", text(&data_dir)]].concat());
    assert_eq!(output.status.code(), Some(1), "{}", told(&output));
    assert!(!data_dir.exists());
}
