//! Tests backups on disks that corrupt data, hang, free space late or lose power.
//!
//! No corrupt backup is published, no verified backup is removed needlessly, and etcd is
//! unaffected.

use crate::support::node::restore::read_log_of;
use crate::support::node::{
    BackupServerProcess, assert_all_whole, backup_command, backup_once, command, fill_with_noise,
    names, open_reads, renew_noise, text, told, wait_for_first_mib, wait_until,
};
use repository::change_log::ChangeLog;
use repository::directory::Repository;
use rstest::rstest;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;
use test_support::faulty_disk::{FaultyDisk, FaultyDiskFormat};

/// Creates a repository with `backups` backups on a disk that has no space for another.
fn full_repository(
    filesystem: FaultyDiskFormat,
    backups: usize,
) -> Option<(TestEtcd, FaultyDisk, PathBuf)> {
    let binaries = require_default()?;
    let disk = FaultyDisk::mount(filesystem, 700)?;
    let server = TestEtcd::start(&binaries);
    fill_with_noise(&server, 24);
    let repository = disk.path().join("backups");
    for number in 0..backups {
        let output = backup_once(&server, &repository, &[]);
        assert!(output.status.success(), "{}", told(&output));
        // So that the backups share no pages.
        if filesystem != FaultyDiskFormat::Ext4 {
            renew_noise(&server, 24, number as u64 + 1);
        }
    }
    disk.leave_free(20);
    Some((server, disk, repository))
}

#[rstest]
#[case(FaultyDiskFormat::Ext4)]
#[case(FaultyDiskFormat::Xfs)]
#[case(FaultyDiskFormat::Btrfs)]
fn delayed_space_reclaim_removes_only_one_backup(#[case] filesystem: FaultyDiskFormat) {
    let Some((server, _disk, repository)) = full_repository(filesystem, 5) else {
        return;
    };
    let before = names(&repository, "backup");
    let output = backup_once(&server, &repository, &[]);
    assert!(output.status.success(), "{}", told(&output));
    let now = names(&repository, "backup");
    assert_eq!(now[1..], before[..4], "{}", told(&output));
    assert!(told(&output).contains(&before[4]), "{}", told(&output));
    assert_all_whole(&repository);
}

#[test]
fn backups_that_share_all_their_space_are_not_removed_in_vain() {
    let Some(binaries) = require_default() else {
        return;
    };
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Xfs, 700) else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill_with_noise(&server, 24);
    let repository = disk.path().join("backups");
    for _ in 0..5 {
        let output = backup_once(&server, &repository, &[]);
        assert!(output.status.success(), "{}", told(&output));
    }
    let before = names(&repository, "backup");
    // The next backup shares no pages with the existing ones.
    renew_noise(&server, 24, 1);
    let synced = Command::new("sync").arg("-f").arg(disk.path()).status();
    assert!(synced.unwrap().success());
    disk.leave_free(20);
    let output = backup_once(&server, &repository, &[]);
    assert_eq!(output.status.code(), Some(1), "{}", told(&output));
    assert!(
        told(&output).contains("not enough space on the backup disk"),
        "{}",
        told(&output)
    );
    assert_eq!(names(&repository, "backup"), before, "{}", told(&output));
}

#[test]
fn open_deleted_backup_does_not_cause_more_removals() {
    let Some((server, _disk, repository)) = full_repository(FaultyDiskFormat::Ext4, 5) else {
        return;
    };
    let before = names(&repository, "backup");
    // Hold the snapshot open, as an export or restic would.
    let oldest = repository
        .join(&before[4])
        .join(format!("snapshot_{}.db", before[4]));
    let reader = std::fs::File::open(oldest).unwrap();
    for _ in 0..2 {
        let output = backup_once(&server, &repository, &[]);
        assert_eq!(output.status.code(), Some(1), "{}", told(&output));
        assert!(
            told(&output).contains("has the deleted files open"),
            "{}",
            told(&output)
        );
        assert_eq!(names(&repository, "backup"), before[..4]);
    }
    drop(reader);
    let output = backup_once(&server, &repository, &[]);
    assert!(output.status.success(), "{}", told(&output));
    assert_eq!(names(&repository, "backup")[1..], before[..4]);
}

#[test]
fn a_backup_gets_the_space_that_it_needs_from_the_oldest_changes() {
    let Some((server, disk, repository)) = full_repository(FaultyDiskFormat::Ext4, 2) else {
        return;
    };
    // Neither backup may be removed, so only the change log can free space.
    let log = ChangeLog::for_repository(&Repository::open(&repository).unwrap());
    disk.free_all();
    fill_with_noise(&server, 12);
    read_log_of(&log, 7, &server.snapshot("read.db", &[]), 0);
    let before = log.coverage().unwrap().unwrap();
    disk.leave_free(20);
    let backups = names(&repository, "backup");
    let output = backup_once(&server, &repository, &[]);
    assert!(output.status.success(), "{}", told(&output));
    assert!(
        told(&output).contains("removed change log entries older than"),
        "{}",
        told(&output)
    );
    assert_eq!(names(&repository, "backup")[1..], backups);
    let now = log.coverage().unwrap().unwrap();
    assert!(now.bytes < before.bytes && now.until == before.until);
}

#[test]
fn change_log_is_trimmed_only_by_the_remaining_shortfall() {
    let Some((server, disk, repository)) = full_repository(FaultyDiskFormat::Ext4, 3) else {
        return;
    };
    disk.free_all();
    fill_with_noise(&server, 12);
    let log = ChangeLog::for_repository(&Repository::open(&repository).unwrap());
    let snapshot = server.snapshot("read.db", &[]);
    read_log_of(&log, 7, &snapshot, 0);
    let before = log.list_segments().unwrap();
    let backups = names(&repository, "backup");
    // All three backups have the same size. Removing the oldest leaves the run a few MiB short.
    let files = repository.join(&backups[0]).read_dir().unwrap().flatten();
    let backup_bytes: u64 = files.map(|file| file.metadata().unwrap().len()).sum();
    let needed_bytes = snapshot.metadata().unwrap().len() * 101 / 100 + (1 << 20);
    disk.leave_free((needed_bytes - backup_bytes) / (1 << 20) - 2);
    let output = backup_once(&server, &repository, &[]);
    assert!(output.status.success(), "{}", told(&output));
    assert_eq!(names(&repository, "backup")[1..], backups[..2]);
    let now = log.list_segments().unwrap();
    assert!(
        before.len() > 2 && now.len() == before.len() - 1,
        "{before:?} {now:?}"
    );
}

/// Sets or clears the immutable attribute, which stops even root from changing the directory.
fn set_immutable(dir: &Path, is_immutable: bool) {
    let how = if is_immutable { "+i" } else { "-i" };
    let changed = Command::new("chattr").arg(how).arg(dir).status();
    assert!(changed.unwrap().success());
}

#[test]
fn a_backup_that_cannot_be_removed_costs_the_next_one_and_not_the_run() {
    let Some((server, _disk, repository)) = full_repository(FaultyDiskFormat::Ext4, 5) else {
        return;
    };
    let before = names(&repository, "backup");
    let stuck = repository.join(&before[4]);
    set_immutable(&stuck, true);
    let output = backup_once(&server, &repository, &[]);
    set_immutable(&stuck, false);
    assert!(output.status.success(), "{}", told(&output));
    let said = told(&output);
    assert!(said.contains("cannot remove an old backup"), "{said}");
    let now = names(&repository, "backup");
    assert_eq!(now[1..4], before[..3], "{said}");
    assert_eq!(now[4..], before[4..], "{said}");
}

#[test]
fn disk_hang_forces_one_full_backup() {
    let Some(binaries) = require_default() else {
        return;
    };
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Xfs, 400) else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill_with_noise(&server, 4);
    let repository = disk.path().join("backups");
    let logs = TempDir::new().unwrap();
    let mut agent = BackupServerProcess::start_logging_in(
        &server,
        &repository,
        logs.path(),
        &["--schedule", "@every 3s"],
    );
    wait_until("two backups", || {
        (names(&repository, "backup").len() > 1).then_some(())
    });
    let frozen = disk.freeze();
    agent.wait_for("reason=\"disk-hangs\"");
    drop(frozen);
    agent.wait_for("instead of an incremental one: the disk was unresponsive");
    let before = names(&repository, "backup")[0].clone();
    wait_until("a backup that shares with a later one", || {
        let newest = names(&repository, "backup").first()?.clone();
        let record = std::fs::read(repository.join(newest).join("backup.json")).ok()?;
        let record: serde_json::Value = serde_json::from_slice(&record).ok()?;
        let shares_with = record.get("shares_pages_with")?.as_str()?;
        (shares_with > before.as_str()).then_some(())
    });
    assert_eq!(agent.terminate(), Some(0));
    assert_all_whole(&repository);
}

/// Takes a throttled backup and corrupts its blocks on disk between the sync and the verification.
fn backup_on_a_lying_disk(server: &TestEtcd, disk: &FaultyDisk, repository: &Path) -> Output {
    let child = backup_command(server, repository, &["--max-bandwidth", "2"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let snapshot = wait_until("the snapshot", || {
        let partial = names(repository, "partial").pop()?;
        let name = partial.strip_prefix(".partial-")?.to_string();
        Some(
            repository
                .join(&partial)
                .join(format!("snapshot_{name}.db")),
        )
    });
    let mut last = (0, Instant::now());
    wait_until("all of the snapshot", || {
        let bytes = snapshot.metadata().map_or(0, |metadata| metadata.len());
        if bytes != last.0 || bytes % 4096 != 32 {
            last = (bytes, Instant::now());
        }
        (last.1.elapsed() > Duration::from_millis(700)).then_some(())
    });
    disk.sync();
    let changed = disk.corrupt(&snapshot, 4000, 50);
    assert_eq!(changed, 50);
    child.wait_with_output().unwrap()
}

#[rstest]
#[case(FaultyDiskFormat::Ext4)]
#[case(FaultyDiskFormat::Xfs)]
#[case(FaultyDiskFormat::Btrfs)]
fn verification_reads_the_disk_instead_of_the_page_cache(#[case] filesystem: FaultyDiskFormat) {
    let Some(binaries) = require_default() else {
        return;
    };
    let Some(disk) = FaultyDisk::mount(filesystem, 400) else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill_with_noise(&server, 24);
    let repository = disk.path().join("backups");
    std::fs::create_dir(&repository).unwrap();
    let output = backup_on_a_lying_disk(&server, &disk, &repository);
    assert_eq!(output.status.code(), Some(1), "{}", told(&output));
    assert!(
        told(&output).contains("the backup disk"),
        "{}",
        told(&output)
    );
    // The member is healthy, so the error must not suggest replacing it.
    let message = told(&output);
    assert!(!message.to_lowercase().contains("replace"), "{message}");
    assert_eq!(names(&repository, "backup"), [""; 0]);
    // Without the fault the backup succeeds, and its metadata records the direct read.
    let output = backup_once(&server, &repository, &[]);
    assert!(output.status.success(), "{}", told(&output));
    let name = &names(&repository, "backup")[0];
    let record = std::fs::read_to_string(repository.join(name).join("backup.json")).unwrap();
    assert!(record.contains("\"read_back\": \"direct\""), "{record}");
}

#[test]
fn hung_disk_does_not_block_etcd_health_checks_or_shutdown() {
    let Some(binaries) = require_default() else {
        return;
    };
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Ext4, 900) else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    // The run discards the rest of the stream before it reports the disk.
    fill_with_noise(&server, 96);
    let idle = open_reads(&server);
    let repository = disk.path().join("backups");
    let logs = TempDir::new().unwrap();
    let mut agent = BackupServerProcess::start_logging_in(
        &server,
        &repository,
        logs.path(),
        &["--schedule", "@every 5s"],
    );
    wait_for_first_mib(&repository);
    let frozen = disk.freeze();
    // Everything below has to happen while the disk is still frozen.
    wait_until("etcd's read transaction", || {
        (open_reads(&server) > idle).then_some(())
    });
    agent.wait_for("reason=\"disk-hangs\"");
    wait_until("the end of etcd's read transaction", || {
        (open_reads(&server) <= idle).then_some(())
    });
    assert_eq!(agent.get("/healthz").0, 200);
    let (_, metrics) = agent.get("/metrics");
    // A retry follows quickly and is also counted, so the exact value varies.
    let hangs = |count: &str| metrics.contains(&format!("reason=\"disk-hangs\"}} {count}"));
    assert!(hangs("") && !hangs("0"), "{metrics}");
    // The retry waits for the hung disk instead of starting over.
    agent.wait_for("failures=2");
    agent.signal("-TERM");
    let address = agent.log();
    let address = address.split("metrics on http://").nth(1).unwrap();
    let address = address.split('/').next().unwrap().to_string();
    wait_until("the listener's end", || {
        TcpStream::connect(&address).is_err().then_some(())
    });
    drop(frozen);
    agent.child.wait().unwrap();
    // The next run removes the leftovers.
    let output = backup_once(&server, &repository, &[]);
    assert!(output.status.success(), "{}", told(&output));
    assert_eq!(names(&repository, "partial"), [""; 0]);
    assert_all_whole(&repository);
}

#[rstest]
#[case(FaultyDiskFormat::Ext4)]
#[case(FaultyDiskFormat::Xfs)]
fn published_backup_survives_power_loss(#[case] filesystem: FaultyDiskFormat) {
    let Some(binaries) = require_default() else {
        return;
    };
    let Some(disk) = FaultyDisk::mount(filesystem, 400) else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill_with_noise(&server, 24);
    let repository = disk.path().join("backups");
    let output = backup_once(&server, &repository, &[]);
    assert!(output.status.success(), "{}", told(&output));
    disk.cut_power();
    let listed = command(&["list", "--backup-path", text(&repository)])
        .output()
        .unwrap();
    assert_eq!(names(&repository, "backup").len(), 1, "{}", told(&listed));
    assert_all_whole(&repository);
}

#[test]
fn unremovable_leftovers_and_invalid_lock_do_not_stop_backups() {
    let Some(binaries) = require_default() else {
        return;
    };
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Ext4, 100) else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let repository = disk.path().join("backups");
    let stuck = repository.join(".partial-2020-01-01_000000");
    std::fs::create_dir_all(&stuck).unwrap();
    std::fs::write(stuck.join("file"), "").unwrap();
    set_immutable(&stuck, true);
    let fifo = Command::new("mkfifo")
        .arg(repository.join(".lock"))
        .status();
    assert!(fifo.unwrap().success());
    let logs = TempDir::new().unwrap();
    let mut agent = BackupServerProcess::start_logging_in(
        &server,
        &repository,
        logs.path(),
        &["--schedule", "@every 2s"],
    );
    let log = agent.wait_for("backup completed");
    assert!(log.contains("2020-01-01_000000"), "{log}");
    assert_eq!(agent.terminate(), Some(0));
    set_immutable(&stuck, false);
}

#[test]
fn completely_full_disk_is_freed_by_removing_oldest_backups() {
    let Some((server, disk, repository)) = full_repository(FaultyDiskFormat::Ext4, 4) else {
        return;
    };
    let mut number = 0;
    for size in [1 << 20, 4096, 1] {
        loop {
            let path = disk.path().join(format!("filler-{number}"));
            number += 1;
            if std::fs::write(path, vec![1; size]).is_err() {
                break;
            }
        }
    }
    let before = names(&repository, "backup");
    let output = backup_once(&server, &repository, &[]);
    assert!(output.status.success(), "{}", told(&output));
    // No space is free, and a run needs slightly more than the size of one backup.
    assert_eq!(names(&repository, "backup")[1..], before[..2]);
    assert_all_whole(&repository);
}
