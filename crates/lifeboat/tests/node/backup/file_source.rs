//! Tests snapshots that are read from etcd's database file, and the resources that a backup uses.

use crate::support::node::on_disk::{backup, server_on, shares, snapshot};
use crate::support::node::{
    assert_all_whole, backup_command, backup_once, fill_with_noise, lifeboat, names, open_reads,
    text, told, wait_for_first_mib, wait_until,
};
use rstest::rstest;
use serde_json::Value;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use tempfile::TempDir;
use test_support::etcd_binaries::{EtcdMinorVersion, require_default};
use test_support::etcd_server::{PreparedMember, TestEtcd};
use test_support::faulty_disk::{FaultyDisk, FaultyDiskFormat};

const MIB: u64 = 1 << 20;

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
    let record = backup(&server, &repository, "file");
    assert_eq!(record["source"], "file", "{record}");
    assert_eq!(record["snapshot"]["revision"], newest);
    let levels = ["trailer", "structure", "content", "member"];
    assert_eq!(record["verified"], serde_json::json!(levels));
    wait_until("the end of the transaction", || {
        // etcd always holds one read transaction itself.
        (open_reads(&server) == 1).then_some(())
    });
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
    let record = backup(&server, &repository, "file");
    assert_eq!(record["source"], "stream");
    let reason = record["source_reason"].as_str().unwrap();
    assert!(reason.contains("too small"), "{reason}");
    fill_with_noise(&server, 8);
    let flags = ["--source", "file"];
    for (more, wanted) in [
        (vec!["--data-dir", "/no/such/directory"], "No such file"),
        (vec![], "unknown; specify it with --data-dir"),
    ] {
        let refused = backup_once(&server, &repository, &[&flags[..], &more].concat());
        assert_eq!(refused.status.code(), Some(1));
        assert!(told(&refused).contains(wanted), "{}", told(&refused));
    }
    assert_all_whole(&repository);
    assert_eq!(names(&repository, "backup").len(), 1);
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
    let record = backup(&server, &repository, "file");
    assert_eq!(record["snapshot"]["revision"], newest);
}

#[test]
fn a_file_on_which_the_member_does_not_work_is_refused() {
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
    for data_dir in [old, other.data_dir()] {
        let flags = ["--source", "file", "--data-dir", text(&data_dir)];
        let refused = backup_once(&server, &repository, &flags);
        assert_eq!(refused.status.code(), Some(1), "{}", told(&refused));
        let flags = ["--data-dir", text(&data_dir), "--output", "json"];
        let streamed = backup_once(&server, &repository, &flags);
        assert!(streamed.status.success(), "{}", told(&streamed));
        let record: Value = serde_json::from_slice(&streamed.stdout).unwrap();
        assert_eq!(record["source"], "stream", "{record}");
    }
    assert_all_whole(&repository);
}

#[test]
fn a_file_that_the_member_did_not_hold_until_it_was_read_gives_no_backup() {
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Ext4, 400) else {
        return;
    };
    let Some(binaries) = require_default() else {
        return;
    };
    let mut server = TestEtcd::start(&binaries);
    fill_with_noise(&server, 96);
    let repository = disk.path().join("backups");
    let data_dir = server.data_dir();
    let flags = ["--source", "file", "--data-dir", text(&data_dir)];
    let mut command = backup_command(&server, &repository, &flags);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let running = command.spawn().unwrap();
    wait_for_first_mib(&repository);
    let frozen = disk.freeze();
    server.stop();
    server.restart(&binaries);
    drop(frozen);
    let output = running.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", told(&output));
    assert!(names(&repository, "backup").is_empty());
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
