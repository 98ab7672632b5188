//! Tests `restore` with unusual snapshots, such as one taken during a compaction, and with disks
//! that are too small.

use crate::support::node;
use crate::support::node::clock;
use crate::support::node::restore::{hash_kv, refused, revision, start_restored};
use crate::support::node::{backup_once, fill, lifeboat, names, text, told};
use rstest::rstest;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;
use test_support::etcd_binaries::{EtcdMinorVersion, require, require_default};
use test_support::etcd_server::{TestEtcd, TestEtcdOptions};
use test_support::faulty_disk::{FaultyDisk, FaultyDiskFormat};

const BUMP: [&str; 2] = ["--bump-revision=1000000", "--mark-compacted"];

#[rstest]
fn snapshot_taken_during_a_compaction_is_restored(
    #[values(EtcdMinorVersion(3, 5), EtcdMinorVersion(3, 6), EtcdMinorVersion(3, 7))]
    version: EtcdMinorVersion,
    #[values(false, true)] bump: bool,
) {
    let Some(binaries) = require(version) else {
        return;
    };
    let prefix = if version < EtcdMinorVersion(3, 6) {
        "--experimental-compaction"
    } else {
        "--compaction"
    };
    let options = TestEtcdOptions {
        flags: vec![
            format!("{prefix}-batch-limit=10"),
            format!("{prefix}-sleep-interval=2s"),
        ],
        ..TestEtcdOptions::default()
    };
    let source = TestEtcd::start_with(&binaries, &options);
    let client = source.client();
    for number in 0..300u32 {
        client.put(
            format!("key-{}", number % 7).as_bytes(),
            &number.to_le_bytes(),
        );
    }
    let now = revision(&source);
    let compacted = (now - 20).to_string();
    source.etcdctl_ok(&["compact", &compacted]);
    let snapshot = source.snapshot("s.db", &[]);
    let report = lifeboat(&["verify", "--output=json", text(&snapshot)]);
    let report: serde_json::Value = serde_json::from_slice(&report.stdout).unwrap();
    let records = report["records"].as_u64().unwrap();
    assert!(
        records > 100,
        "the compaction has ended before the snapshot: {report:#}"
    );
    let flags: &[&str] = if bump { &BUMP } else { &[] };
    let (restored, _) = start_restored(&binaries, text(&snapshot), flags);
    if bump {
        assert_eq!(revision(&restored), now + 1_000_000)
    } else {
        assert_eq!(hash_kv(&restored, now), hash_kv(&source, now))
    }
    for number in 0..7 {
        let key = format!("key-{number}");
        assert_eq!(
            restored.etcdctl_ok(&["get", &key]),
            source.etcdctl_ok(&["get", &key])
        );
    }
    let old = restored.etcdctl(&["get", "key-1", "--rev", "50"]);
    assert!(told(&old).contains("has been compacted"), "{}", told(&old));
    restored.client().put(b"new", b"1");
}

#[rstest]
fn full_cluster_accepts_writes_after_a_restore(
    #[values(
        EtcdMinorVersion(3, 4),
        EtcdMinorVersion(3, 5),
        EtcdMinorVersion(3, 6),
        EtcdMinorVersion(3, 7)
    )]
    version: EtcdMinorVersion,
    #[values(false, true)] bump: bool,
) {
    let Some(binaries) = require(version) else {
        return;
    };
    let source = TestEtcd::start(&binaries);
    fill(&source, 1);
    let client = source.client();
    client.raise_no_space(client.member_id_and_revision().0);
    let snapshot = source.snapshot("s.db", &[]);
    let flags: &[&str] = if bump { &BUMP } else { &[] };
    let (restored, _) = start_restored(&binaries, text(&snapshot), flags);
    restored.etcdctl_ok(&["put", "new", "1"]);
    assert_eq!(restored.etcdctl_ok(&["alarm", "list"]).trim(), "");
    let dir = TempDir::new().unwrap();
    let place = dir.path().join("etcd");
    let output = lifeboat(&["restore", text(&snapshot), "--data-dir", text(&place)]);
    assert!(
        told(&output).contains("NOSPACE alarm") && told(&output).contains("--quota-backend-bytes="),
        "{}",
        told(&output)
    );
}

#[test]
fn latest_is_consistent_across_commands_and_skips_a_reset_etcd() {
    let Some(binaries) = require_default() else {
        return;
    };
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let at = ["--backup-path", text(&repository)];
    let backup_of = |server: &TestEtcd| {
        let output = backup_once(server, &repository, &[]);
        assert!(output.status.success(), "{}", told(&output));
        names(&repository, "backup")
    };
    let server = TestEtcd::start(&binaries);
    fill(&server, 1);
    let best = backup_of(&server).remove(0);
    drop(server);
    let last = backup_of(&TestEtcd::start(&binaries));
    let last = last.iter().find(|name| **name != best).unwrap();
    let data_dir = dir.path().join("etcd");
    let place = ["--data-dir", text(&data_dir), "--plan"];
    for command in [
        [&["verify", "latest"], &at[..]].concat(),
        [&["diff", last, "latest"], &at[..]].concat(),
        [&["restore", "latest"], &at[..], &place].concat(),
    ] {
        let output = lifeboat(&command);
        let said = told(&output);
        assert!(output.status.success(), "{said}");
        assert!(
            said.contains(&format!("of this cluster is {best}, at revision")),
            "{said}"
        );
        assert!(
            said.contains(&format!(
                "{last} is more recent but is at revision 1, and either belongs to a different \
                 cluster or was taken after etcd was reset or restored"
            )),
            "{said}"
        );
        let result = String::from_utf8(output.stdout).unwrap();
        assert!(result.contains(&format!("{best}/snapshot")), "{result}");
    }
    // The output of `send-backup` is accepted, also when compressed.
    let mut sent = lifeboat(&[&["send-backup", &best], &at[..]].concat()).stdout;
    let archive = dir.path().join("sent.tar");
    std::fs::write(&archive, &sent).unwrap();
    let gzip = Command::new("gzip").arg("-k").arg(&archive).status();
    assert!(gzip.unwrap().success());
    for file in [archive.clone(), dir.path().join("sent.tar.gz")] {
        let output = lifeboat(&["verify", text(&file)]);
        assert!(output.status.success(), "{}", told(&output));
        let output = lifeboat(&[&["restore", text(&file)], &at[..], &place].concat());
        assert!(
            told(&output).contains("verified (SHA-256"),
            "{}",
            told(&output)
        );
    }
    sent.truncate(sent.len() / 2);
    std::fs::write(&archive, &sent).unwrap();
    let output = lifeboat(&["verify", text(&archive)]);
    assert!(
        told(&output).contains("cannot be extracted"),
        "{}",
        told(&output)
    );

    // An explicit name produces no explanation.
    let output = lifeboat(&[&["verify", last], &at[..]].concat());
    assert!(
        output.status.success() && output.stderr.is_empty(),
        "{}",
        told(&output)
    );
}

#[test]
fn restore_removes_learners() {
    let Some(binaries) = require_default() else {
        return;
    };
    let source = TestEtcd::start(&binaries);
    fill(&source, 1);
    let learner = TestEtcd::start_learner(&source);
    let snapshot = source.snapshot("s.db", &[]);
    let now = revision(&source);
    // The learner's own database shows the same members.
    let of_learner = learner.dir().join("copy.db");
    drop(learner.etcdctl(&["endpoint", "status"]));
    learner.signal("-STOP");
    std::fs::copy(learner.db(), &of_learner).unwrap();
    learner.signal("-CONT");
    for (file, flags) in [(&snapshot, &[][..]), (&of_learner, &["--skip-hash-check"])] {
        let (restored, _) = start_restored(&binaries, text(file), flags);
        let members = restored.etcdctl_ok(&["member", "list"]);
        assert_eq!(members.lines().count(), 1, "{members}");
        assert!(members.trim_end().ends_with("false"), "a voter: {members}");
        let reached = revision(&restored);
        assert!(reached <= now);
        assert_eq!(hash_kv(&restored, reached), hash_kv(&source, reached));
        restored.client().put(b"new", b"1");
    }
}

#[test]
fn a_snapshot_can_have_a_path_with_any_bytes() {
    let Some(binaries) = require_default() else {
        return;
    };
    let source = TestEtcd::start(&binaries);
    source.client().put(b"key", b"value");
    let dir = TempDir::new().unwrap();
    let odd = dir.path().join(OsStr::from_bytes(b"b\xfcro"));
    std::fs::create_dir(&odd).unwrap();
    let snapshot = odd.join("s.db");
    std::fs::copy(source.snapshot("s.db", &[]), &snapshot).unwrap();
    let backups = ["--backup-path", text(dir.path())];
    for (command, more) in [
        ("restore", &["--plan", "--data-dir", "new"][..]),
        ("verify", &[]),
        ("diff", &[text(&source.snapshot("t.db", &[]))]),
    ] {
        let mut command = node::command(&[command]);
        let output = command.arg(&snapshot).args(more).args(backups).output();
        let output = output.unwrap();
        assert!(output.status.success(), "{command:?}: {}", told(&output));
    }
}

#[test]
fn a_restore_says_whether_a_sha_256_is_missing_or_does_not_match() {
    let Some(binaries) = require_default() else {
        return;
    };
    let source = TestEtcd::start(&binaries);
    source.client().put(b"key", b"value");
    let snapshot = source.snapshot("s.db", &[]);
    let mut bytes = std::fs::read(&snapshot).unwrap();
    let last = bytes.len() - 1;
    bytes[last] ^= 1;
    let says = |bytes: &[u8]| {
        std::fs::write(&snapshot, bytes).unwrap();
        let plan = ["restore", text(&snapshot), "--plan", "--skip-hash-check"];
        let output = lifeboat(&plan);
        assert!(output.status.success(), "{}", told(&output));
        told(&output)
    };
    let wrong = says(&bytes);
    assert!(wrong.contains("the SHA-256 does not match"), "{wrong}");
    bytes[last] ^= 1;
    assert!(!says(&bytes).contains("does not match"));
    let missing = says(&bytes[..bytes.len() - 32]);
    assert!(missing.contains("the file has no SHA-256"), "{missing}");
}

/// Backups that bypass the snapshot stream clone the database without pausing etcd.
#[test]
fn databases_that_are_cloned_while_etcd_writes_are_restored() {
    let Some(binaries) = require_default() else {
        return;
    };
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Xfs, 600) else {
        return;
    };
    let options = TestEtcdOptions {
        flags: vec![format!("--data-dir={}", disk.path().join("etcd").display())],
        ..TestEtcdOptions::default()
    };
    let source = TestEtcd::start_with(&binaries, &options);
    let db = disk.path().join("etcd/member/snap/db");
    fill(&source, 1);
    std::thread::scope(|scope| {
        // Dropping this stops the writer, even if the test panics.
        let running = std::sync::Arc::new(());
        let test = std::sync::Arc::downgrade(&running);
        let source = &source;
        scope.spawn(move || {
            let client = source.client();
            let mut number = 0u32;
            while test.strong_count() > 0 {
                number += 1;
                client.put(format!("key-{}", number % 500).as_bytes(), &[7; 3000]);
            }
        });
        for number in 0..5 {
            std::thread::sleep(Duration::from_millis(150));
            let clone = disk.path().join(format!("clone-{number}"));
            let cloned = Command::new("cp")
                .arg("--reflink=always")
                .args([&db, &clone])
                .status();
            assert!(cloned.unwrap().success());
            let (restored, _) = start_restored(&binaries, text(&clone), &["--skip-hash-check"]);
            let reached = revision(&restored);
            let hashes = [&restored, source].map(|server| hash_kv(server, reached));
            assert_eq!(hashes[0], hashes[1], "at revision {reached}");
            drop(restored);
            std::fs::remove_file(clone).unwrap();
        }
    });
}

#[test]
fn a_disk_that_is_too_small_is_refused_and_nothing_is_left_on_it() {
    let Some(binaries) = require_default() else {
        return;
    };
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Ext4, 64) else {
        return;
    };
    let source = TestEtcd::start(&binaries);
    fill(&source, 1);
    let snapshot = source.snapshot("s.db", &[]);
    disk.leave_free(4);
    let free_bytes = disk.free_bytes();
    let place = disk.path().join("etcd");
    let out = disk.path().join("raised.db");
    let raise = [
        "--to-snapshot",
        text(&out),
        "--bump-revision=1000",
        "--mark-compacted",
    ];
    for flags in [
        &["--data-dir", text(&place)][..],
        &["--data-dir", text(&place), "--plan"],
    ] {
        let (code, message) = refused(&[&[text(&snapshot)], flags].concat());
        assert_eq!(code, 1);
        assert!(message.contains("Free up space"), "{message}");
    }
    disk.leave_free(0);
    let (_, message) = refused(&[&[text(&snapshot)], &raise[..]].concat());
    assert!(message.contains("Free up space"), "{message}");
    assert!(!place.exists() && !out.exists());
    assert!(disk.free_bytes() <= free_bytes);
    let dir = TempDir::new().unwrap();
    start_restored(
        &binaries,
        text(&snapshot),
        &["--backup-path", text(dir.path())],
    );
}

#[test]
fn members_that_are_restored_with_one_token_begin_at_one_revision() {
    let dir = TempDir::new().unwrap();
    let Some(mut clock) = clock::Clock::new(dir.path()) else {
        return;
    };
    let Some(binaries) = require_default() else {
        return;
    };
    let backups = dir.path().join("backups");
    let server = TestEtcd::start(&binaries);
    server.client().put(b"key", b"value");
    let made = backup_once(&server, &backups, &[]);
    assert!(made.status.success(), "{}", told(&made));
    let revisions = [1, 2].map(|member| {
        clock.move_by(60);
        let mut restore = node::command(&[
            "restore",
            "latest",
            &format!("--backup-path={}", text(&backups)),
            &format!("--data-dir={}/{member}", text(dir.path())),
            &format!("--name=m{member}"),
            "--initial-cluster=m1=https://10.0.0.1:2380,m2=https://10.0.0.2:2380",
            &format!("--initial-advertise-peer-urls=https://10.0.0.{member}:2380"),
            "--initial-cluster-token=a token",
            "--bump-revision=auto",
            "--output=json",
        ]);
        clock.show_to(&mut restore);
        let restored = restore.output().unwrap();
        assert!(restored.status.success(), "{}", told(&restored));
        let result: serde_json::Value = serde_json::from_slice(&restored.stdout).unwrap();
        // With other backups on its node, a member would get another revision.
        let advice = format!(
            "pass `--bump-to-revision {}` on the other nodes",
            result["revision"]
        );
        assert!(told(&restored).contains(&advice), "{}", told(&restored));
        result["revision"].as_i64().unwrap()
    });
    assert_eq!(revisions[0], revisions[1]);
}
