//! Tests snapshots that are read from etcd's database file, and the resources that a backup uses.

use crate::support::node::BackupServerProcess;
use crate::support::node::on_disk::{Commits, backup, server_on, shares, snapshot};
use crate::support::node::{
    assert_all_whole, backup_command, backup_once, fill, fill_with_noise, http_get, lifeboat,
    names, partial_bytes, text, told, wait_for_first_mib, wait_until,
};
use policy::source_selection::StreamReason;
use rstest::rstest;
use serde_json::Value;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use tempfile::TempDir;
use test_support::etcd_binaries::{EtcdMinorVersion, require, require_default};
use test_support::etcd_server::{PreparedMember, TestEtcd, TestEtcdOptions};
use test_support::faulty_disk::{FaultyDisk, FaultyDiskFormat};

const MIB: u64 = 1 << 20;

fn snapshot_requests(server: &TestEtcd) -> u64 {
    let (_, metrics) = http_get(&server.endpoint.replace("http://", ""), "/metrics");
    let counter = r#"grpc_server_started_total{grpc_method="Snapshot""#;
    let line = metrics.lines().find(|line| line.starts_with(counter));
    line.unwrap().rsplit(' ').next().unwrap().parse().unwrap()
}

/// Takes a backup that must be streamed for `reason`, and returns its metadata.
fn assert_streamed(
    server: &TestEtcd,
    repository: &Path,
    flags: &[&str],
    reason: StreamReason,
) -> Value {
    let output = backup_once(server, repository, &[flags, &["--output=json"]].concat());
    assert!(output.status.success(), "{}", told(&output));
    let record: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(
        [&record["source"], &record["source_reason"]],
        ["stream", &reason.to_string()]
    );
    record
}

#[rstest]
fn file_snapshot_is_accepted_by_etcd_tools(
    #[values(
        EtcdMinorVersion(3, 4),
        EtcdMinorVersion(3, 5),
        EtcdMinorVersion(3, 6),
        EtcdMinorVersion(3, 7)
    )]
    version: EtcdMinorVersion,
) {
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Xfs, 600) else {
        return;
    };
    let Some(server) = server_on(Some(version), &disk, 8) else {
        return;
    };
    let newest = server.client().put(b"newest", b"value");
    let repository = disk.path().join("backups");
    let record = backup(&server, &repository, "auto");
    assert_eq!(record["source"], "file", "{record}");
    assert_eq!(record["snapshot"]["revision"], newest);
    let levels = ["trailer", "structure", "content", "member"];
    assert_eq!(record["verified"], serde_json::json!(levels));
    assert_eq!(snapshot_requests(&server), 0);
    let name = names(&repository, "backup").remove(0);
    let copied = snapshot(&repository, &name);
    let status = server.binaries.snapshot_status(&copied);
    let status: Value = serde_json::from_slice(&status.stdout).unwrap();
    let hash = format!("{:08x}", status["hash"].as_u64().unwrap());
    assert_eq!(record["snapshot"]["hash"], hash.as_str());
    assert!(
        !shares(&server.db()),
        "no block of etcd's own file is shared"
    );
    if let Some(etcdutl) = &server.binaries.etcdutl {
        let restored = disk.path().join("restored");
        let output = Command::new(etcdutl)
            .args(["snapshot", "restore", text(&copied)])
            .args(["--data-dir", text(&restored)])
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", told(&output));
    }
    let member = PreparedMember::new(&server.binaries);
    let data_dir = member.data_dir();
    let own = member.flags();
    let mut restore = vec!["restore", text(&copied), "--data-dir", text(&data_dir)];
    restore.extend(own.iter().map(String::as_str));
    let output = lifeboat(&restore);
    assert!(output.status.success(), "{}", told(&output));
    let restored = PreparedMember::start(vec![member]).remove(0);
    assert_eq!(
        restored.etcdctl_ok(&["get", "newest", "--print-value-only"]),
        "value\n"
    );
}

/// How much of a file is in the page cache.
fn cached_bytes(path: &Path) -> u64 {
    let output = Command::new("fincore")
        .args(["--bytes", "--noheadings", "--output", "RES"])
        .arg(path)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", told(&output));
    let text = String::from_utf8(output.stdout).unwrap();
    text.trim().parse().unwrap()
}

#[test]
fn a_backup_leaves_the_memory_of_the_machine_to_etcd() {
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Xfs, 900) else {
        return;
    };
    let Some(server) = server_on(None, &disk, 64) else {
        return;
    };
    let repository = disk.path().join("backups");
    for source in ["stream", "file", "stream", "file"] {
        // Load the entire database into the page cache, as on a long-running member.
        let _ = std::fs::read(server.db()).unwrap();
        let before = cached_bytes(&server.db());
        assert!(before > 64 * MIB, "{before}");
        backup(&server, &repository, source);
        let after = cached_bytes(&server.db());
        assert!(after >= before / 100 * 95, "{source}: {before}, {after}");
        let newest = &names(&repository, "backup")[0];
        let of_backup = cached_bytes(&snapshot(&repository, newest));
        assert!(of_backup < MIB, "{source}: {of_backup}");
    }
}

/// Returns the bytes read from the device that holds `dir`.
fn read_from_disk_bytes(dir: &Path) -> u64 {
    const SECTOR_BYTES: u64 = 512;
    let mut findmnt = Command::new("findmnt");
    findmnt.args(["-n", "-o", "MAJ:MIN", "-T"]).arg(dir);
    let device = String::from_utf8(findmnt.output().unwrap().stdout).unwrap();
    let stat = std::fs::read_to_string(format!("/sys/dev/block/{}/stat", device.trim())).unwrap();
    let sectors = stat.split_whitespace().nth(2).unwrap();
    sectors.parse::<u64>().unwrap() * SECTOR_BYTES
}

#[test]
fn a_snapshot_is_read_back_within_the_limit_of_the_bandwidth() {
    const LIMIT_MIB: u64 = 16;
    // Without reflinks, all of it is written and read back.
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Ext4, 400) else {
        return;
    };
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill_with_noise(&server, 48);
    let repository = disk.path().join("backups");
    let before = read_from_disk_bytes(disk.path());
    let data_dir = server.data_dir();
    let flags = [
        "--source=file",
        "--output=json",
        "--data-dir",
        text(&data_dir),
        "--max-bandwidth",
        &LIMIT_MIB.to_string(),
    ];
    let _commits = Commits::start(&server);
    let output = backup_once(&server, &repository, &flags);
    assert!(output.status.success(), "{}", told(&output));
    let read_bytes = read_from_disk_bytes(disk.path()) - before;
    assert!(read_bytes > 48 * MIB, "{read_bytes}");
    let record: Value = serde_json::from_slice(&output.stdout).unwrap();
    let took_ms = record["took_ms"]["verify"].as_f64().unwrap();
    let per_s = read_bytes as f64 / took_ms * 1000.0;
    let limit = (LIMIT_MIB * MIB) as f64;
    assert!(per_s < limit * 1.1, "{per_s:.0} bytes per second");
}

#[test]
fn file_source_streams_small_databases_and_fails_on_missing_file() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    assert_streamed(
        &server,
        &repository,
        &["--source=file"],
        StreamReason::Small,
    );
    fill_with_noise(&server, 2);
    for (flags, reason) in [
        (
            &["--data-dir=/no/such/directory"][..],
            StreamReason::Unreadable,
        ),
        (&[], StreamReason::NoDataDir),
    ] {
        let refused = backup_once(&server, &repository, &[flags, &["--source=file"]].concat());
        assert_eq!(refused.status.code(), Some(1));
        assert_streamed(&server, &repository, flags, reason);
    }
    assert_all_whole(&repository);
    assert_eq!(names(&repository, "backup").len(), 3);
}

#[test]
fn what_etcd_acknowledged_but_has_not_written_yet_is_in_the_snapshot() {
    let Some(binaries) = require_default() else {
        return;
    };
    let mut member = PreparedMember::new(&binaries);
    member.flag("--backend-batch-interval=1h");
    let server = PreparedMember::start(vec![member]).remove(0);
    fill_with_noise(&server, 8);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    // The member commits pending writes before it streams its database.
    backup(&server, &repository, "stream");
    let newest = server.client().put(b"newest", b"value");
    let record = assert_streamed(
        &server,
        &repository,
        &["--data-dir", text(&server.data_dir())],
        StreamReason::Idle,
    );
    assert_eq!(record["snapshot"]["revision"], newest);
}

#[test]
fn a_file_that_the_member_does_not_use_is_not_copied() {
    let Some(binaries) = require_default() else {
        return;
    };
    let (server, other) = (TestEtcd::start(&binaries), TestEtcd::start(&binaries));
    fill_with_noise(&server, 8);
    fill_with_noise(&other, 12);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    // Simulate a stale data directory that the member has moved on from.
    let old = dir.path().join("old");
    std::fs::create_dir_all(old.join("member/snap")).unwrap();
    std::fs::copy(server.db(), old.join("member/snap/db")).unwrap();
    for _ in 0..3 {
        server.put_and_wait_for_commit(b"key", b"value");
    }
    let _commits = [&server, &other].map(Commits::start);
    for (data_dir, reason) in [
        (old, StreamReason::Idle),
        (other.data_dir(), StreamReason::OtherFile),
    ] {
        let record = assert_streamed(
            &server,
            &repository,
            &["--source=file", "--data-dir", text(&data_dir)],
            reason,
        );
        assert_eq!(
            record["snapshot"]["revision"],
            server.client().member_id_and_revision().1
        );
    }
    assert_all_whole(&repository);
}

#[test]
fn a_compaction_during_the_copy_restarts_it() {
    let (Some(disk), Some(binaries)) = (
        FaultyDisk::mount(FaultyDiskFormat::Ext4, 400),
        require_default(),
    ) else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill_with_noise(&server, 48);
    let (repository, data_dir, _commits) = (
        disk.path().join("backups"),
        server.data_dir(),
        Commits::start(&server),
    );
    let (running, frozen) = wait_until("a copy in progress", || {
        let mut command = backup_command(
            &server,
            &repository,
            &["--output=json", "--data-dir", text(&data_dir)],
        );
        let mut running = command.stdout(Stdio::piped()).spawn().unwrap();
        wait_for_first_mib(&repository);
        let frozen = disk.freeze();
        if partial_bytes(&repository).is_some_and(|bytes| bytes < 40 * MIB) {
            return Some((running, frozen));
        }
        drop(frozen);
        running.wait().unwrap();
        None
    });
    let client = server.client();
    client.delete(b"/noise/3", b"/noise/5");
    let revision = client.put(b"key", b"value");
    client.compact(revision);
    // These values overwrite pages that the copy has not reached yet.
    fill(&server, 8);
    drop(frozen);
    let record: Value =
        serde_json::from_slice(&running.wait_with_output().unwrap().stdout).unwrap();
    assert_eq!(record["source"], "file", "{record}");
    assert_eq!(record["snapshot"]["revision"], revision + 8);
    let newest = repository.join(&names(&repository, "backup")[0]);
    let compared = lifeboat(&["verify", text(&newest), "--against", &server.endpoint]);
    assert!(compared.status.success(), "{}", told(&compared));
}

#[rstest]
fn a_compaction_is_awaited_unless_an_earlier_run_gave_up_on_it(
    #[values(false, true)] is_stalled: bool,
) {
    let Some(binaries) = require(EtcdMinorVersion(3, 6)) else {
        return;
    };
    let pause = if is_stalled { "1h" } else { "500ms" };
    let flags = vec![
        "--compaction-batch-limit=1".into(),
        format!("--compaction-sleep-interval={pause}"),
    ];
    let server = TestEtcd::start_with(
        &binaries,
        &TestEtcdOptions {
            flags,
            ..TestEtcdOptions::default()
        },
    );
    fill_with_noise(&server, 4);
    server.etcdctl_ok(&["compact", "5"]);
    let (dir, _commits) = (TempDir::new().unwrap(), Commits::start(&server));
    if is_stalled {
        std::fs::write(
            dir.path().join(".notes.json"),
            r#"{"stalled_compaction":{"scheduled":5}}"#,
        )
        .unwrap();
        assert_streamed(
            &server,
            dir.path(),
            &["--data-dir", text(&server.data_dir())],
            StreamReason::Compacting,
        );
    } else {
        assert_eq!(backup(&server, dir.path(), "auto")["source"], "file");
    }
}

#[test]
fn the_daily_backup_is_streamed_and_the_first_copy_is_compared_with_the_member() {
    let Some(binaries) = require_default() else {
        return;
    };
    let (server, dir) = (TestEtcd::start(&binaries), TempDir::new().unwrap());
    let Some(mut clock) = crate::support::node::clock::Clock::new(dir.path()) else {
        return;
    };
    fill_with_noise(&server, 2);
    let (repository, data_dir, _commits) = (
        dir.path().join("backups"),
        server.data_dir(),
        Commits::start(&server),
    );
    // With a clock in the future, the member's file would look idle.
    clock.move_by(-72 * 3600);
    for _ in 0..2 {
        for (source, levels) in [("stream", 3), ("file", 4), ("file", 3)] {
            let mut command = backup_command(
                &server,
                &repository,
                &[
                    "--origin=default",
                    "--output=json",
                    "--data-dir",
                    text(&data_dir),
                ],
            );
            clock.show_to(&mut command);
            let record: Value = serde_json::from_slice(&command.output().unwrap().stdout).unwrap();
            assert_eq!(record["source"], source, "{record}");
            assert_eq!(
                record["verified"].as_array().unwrap().len(),
                levels,
                "{record}"
            );
        }
        clock.move_by(25 * 3600);
    }
}

#[test]
fn a_copy_that_differs_from_the_member_disables_the_source() {
    let Some(binaries) = require_default() else {
        return;
    };
    // The two have the same IDs and revisions, so that only HashKV can tell their files apart.
    let [server, twin] = [b"right", b"wrong"].map(|value| {
        let mut member = PreparedMember::new(&binaries);
        member.flag("--initial-advertise-peer-urls=http://127.0.0.1:1");
        let server = PreparedMember::start(vec![member]).remove(0);
        fill_with_noise(&server, 2);
        server.client().put(b"key", value);
        server
    });
    // The member's Raft index has to stay ahead.
    let no_change =
        test_support::etcd_client::TxnOperation::DeleteRange(b"none".into(), Vec::new());
    server.client().transact_many(vec![vec![no_change]; 2000]);
    let (dir, _commits) = (
        TempDir::new().unwrap(),
        [&server, &twin].map(Commits::start),
    );
    let repository = dir.path().join("backups");
    let record = assert_streamed(
        &server,
        &repository,
        &["--data-dir", text(&twin.data_dir())],
        StreamReason::Disabled,
    );
    assert_eq!(record["verified"][3], "member");
    assert_streamed(
        &server,
        &repository,
        &["--data-dir", text(&server.data_dir())],
        StreamReason::Disabled,
    );
    let agent = BackupServerProcess::start(&server, &repository, &[]);
    wait_until("the metric", || {
        agent
            .get("/metrics")
            .1
            .contains("etcd_lifeboat_file_copy_mismatch 1")
            .then_some(())
    });
    drop(agent);
    std::fs::remove_file(repository.join(".file-copy-mismatch")).unwrap();
    // The day may have changed.
    assert!((0..2).any(|_| backup(&server, &repository, "auto")["source"] == "file"));
}

#[test]
fn a_member_without_quorum_is_streamed() {
    let Some(binaries) = require_default() else {
        return;
    };
    let mut members = TestEtcd::start_cluster(&binaries, &TestEtcdOptions::default(), 2);
    fill_with_noise(&members[0], 2);
    members[1].crash();
    wait_until("the loss of the leader", || {
        let (_, metrics) = http_get(&members[0].endpoint.replace("http://", ""), "/metrics");
        metrics.contains("etcd_server_has_leader 0").then_some(())
    });
    let dir = TempDir::new().unwrap();
    assert_streamed(
        &members[0],
        dir.path(),
        &["--data-dir", text(&members[0].data_dir())],
        StreamReason::NoQuorum,
    );
}

#[test]
fn snapshots_under_load_and_defrag_include_acknowledged_writes() {
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Xfs, 900) else {
        return;
    };
    let Some(server) = server_on(None, &disk, 16) else {
        return;
    };
    let repository = disk.path().join("backups");
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let busy = scope.spawn(|| {
            let client = server.client();
            let mut number = 0u64;
            while !is_over.load(Ordering::Relaxed) {
                number += 1;
                client.put(format!("/busy/{}", number % 500).as_bytes(), &[7; 3000]);
                if number.is_multiple_of(300) {
                    client.delete(b"/busy/1", b"/busy/2");
                }
            }
        });
        let client = server.client();
        for number in 0..12 {
            if number % 4 == 3 {
                client.defragment();
            }
            let acknowledged = client.put(b"/own", format!("{number}").as_bytes());
            let record = backup(&server, &repository, "file");
            let revision = record["snapshot"]["revision"].as_i64().unwrap();
            assert!(revision >= acknowledged, "{revision} < {acknowledged}");
        }
        is_over.store(true, Ordering::Relaxed);
        busy.join().unwrap();
    });
    assert_all_whole(&repository);
}
