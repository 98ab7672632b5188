//! Tests hourly and daily retention with real etcd, real filesystems and a fake clock.

use crate::support::node::clock::{Clock, HALF_AN_HOUR};
use crate::support::node::on_disk::snapshot;
use crate::support::node::restore::{revision, start_restored};
use crate::support::node::{
    BackupServerProcess, SmallDisk, assert_all_whole, fill_with_noise, lifeboat, names, of_origin,
    text, told, wait_until,
};
use repository::change_log::ChangeLog;
use std::path::Path;
use std::time::{Duration, Instant};
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::{TestEtcd, TestEtcdOptions};
use test_support::faulty_disk::{FaultyDisk, FaultyDiskFormat};
use test_support::requirement::scaled_timeout;

const MIB: u64 = 1 << 20;

/// Waits for a new backup. If the change log uses up the space of a removed backup, the run first
/// waits 90 seconds for that space.
fn wait_for_one(repository: &Path, agent: &BackupServerProcess) {
    let before = names(repository, "backup").first().cloned();
    let deadline = Instant::now() + scaled_timeout(Duration::from_secs(90 + 120));
    while names(repository, "backup").first() == before.as_ref() {
        assert!(Instant::now() < deadline, "no backup: {}", agent.log());
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Returns the hours of the hourly and daily backups, oldest first.
fn hours(repository: &Path) -> Vec<String> {
    let history = of_origin(repository, "default-history").into_iter().rev();
    history
        .map(|entry| entry["time"].as_str().unwrap()[..13].to_string())
        .collect()
}

fn server_on(disk: &FaultyDisk, mib: usize) -> Option<TestEtcd> {
    let options = TestEtcdOptions {
        disk: Some(disk.path().into()),
        ..TestEtcdOptions::default()
    };
    let server = TestEtcd::start_with(&require_default()?, &options);
    fill_with_noise(&server, mib);
    Some(server)
}

#[test]
fn first_backup_of_each_hour_is_retained_and_shares_blocks() {
    let logs = tempfile::TempDir::new().unwrap();
    let Some(mut clock) = Clock::new(logs.path()) else {
        return;
    };
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Xfs, 900) else {
        return;
    };
    let Some(server) = server_on(&disk, 32) else {
        return;
    };
    let repository = disk.path().join("backups");
    disk.sync();
    let free_bytes = disk.free_bytes();
    let mut agent = clock.start(&server, &repository, logs.path(), &[]);
    for _ in 0..12 {
        wait_for_one(&repository, &agent);
        clock.move_by(HALF_AN_HOUR);
    }
    assert_eq!(agent.terminate(), Some(0));
    assert!(
        agent
            .log()
            .contains("is now retained as an hourly or daily backup"),
        "{}",
        agent.log()
    );
    let newest = of_origin(&repository, "default");
    assert_eq!(newest.len(), 3);
    let hours = hours(&repository);
    assert!(hours.len() >= 4, "{hours:?}");
    let mut each_once = hours.clone();
    each_once.dedup();
    assert_eq!(hours, each_once);
    assert_all_whole(&repository);
    disk.sync();
    let used_bytes = free_bytes.saturating_sub(disk.free_bytes());
    // The change log stores these values again, because this etcd never compacts.
    assert!(used_bytes < 3 * 32 * MIB, "{used_bytes}");

    // `prune-backups` does not remove hourly and daily backups.
    let before = names(&repository, "backup");
    let pruned = lifeboat(&[
        "prune-backups",
        "--backup-path",
        text(&repository),
        "--max-number-of-backups=1",
        "--type=RetentionNumber",
    ]);
    assert!(pruned.status.success(), "{}", told(&pruned));
    assert_eq!(names(&repository, "backup").len(), before.len() - 2);

    // Reduce the number of hourly backups, then disable them.
    for (flags, expected) in [
        (["--keep-hourly=2", "--keep-daily=0"], 2),
        (["--keep-hourly=0", "--keep-daily=0"], 0),
    ] {
        let mut agent = clock.start(&server, &repository, logs.path(), &flags);
        for _ in 0..5 {
            wait_for_one(&repository, &agent);
            clock.move_by(HALF_AN_HOUR);
        }
        assert_eq!(agent.terminate(), Some(0));
        let history = of_origin(&repository, "default-history");
        assert!(history.len() <= expected, "{history:?}");
        assert_eq!(of_origin(&repository, "default").len(), 3);
    }
    assert_all_whole(&repository);
}

#[test]
fn ext4_retains_daily_backups_and_restores_the_hours_between() {
    let logs = tempfile::TempDir::new().unwrap();
    let Some(mut clock) = Clock::new(logs.path()) else {
        return;
    };
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Ext4, 400) else {
        return;
    };
    let Some(server) = server_on(&disk, 1) else {
        return;
    };
    let repository = disk.path().join("backups");
    let mut agent = clock.start(&server, &repository, logs.path(), &[]);
    let mut revisions = Vec::new();
    // Three days, by steps of six hours.
    for hour in (0..=72).step_by(6) {
        server.etcdctl_ok(&["put", "hour", &hour.to_string()]);
        revisions.push((hour, revision(&server)));
        // The first of the two backups may have started before the put.
        for _ in 0..2 {
            wait_for_one(&repository, &agent);
        }
        clock.move_by(12 * HALF_AN_HOUR);
    }
    assert_eq!(agent.terminate(), Some(0));
    let days = hours(&repository);
    assert!((3..=4).contains(&days.len()), "{days:?}");
    assert_eq!(of_origin(&repository, "default").len(), 3);
    assert!(
        !agent
            .log()
            .contains("hourly and daily backups are not being retained")
    );
    let binaries = require_default().unwrap();
    for (hour, revision) in [revisions[1], revisions[6]] {
        let revision = revision.to_string();
        let from = [
            "--backup-path",
            text(&repository),
            "--to-revision",
            &revision,
        ];
        let (restored, _) = start_restored(&binaries, "latest", &from);
        let found = restored.etcdctl_ok(&["get", "hour", "--print-value-only"]);
        assert_eq!(found.trim(), hour.to_string());
    }
}

#[test]
fn large_backups_disable_tiered_retention_by_default() {
    let logs = tempfile::TempDir::new().unwrap();
    let Some(mut clock) = Clock::new(logs.path()) else {
        return;
    };
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Ext4, 180) else {
        return;
    };
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill_with_noise(&server, 24);
    // On a slow machine, the file is larger until it is defragmented.
    server.client().defragment();
    let repository = disk.path().join("backups");
    for (flags, has_history) in [(&[][..], false), (&["--keep-hourly=3"], true)] {
        let mut agent = clock.start(&server, &repository, logs.path(), flags);
        for _ in 0..6 {
            wait_for_one(&repository, &agent);
            clock.move_by(HALF_AN_HOUR);
        }
        assert_eq!(agent.terminate(), Some(0));
        assert_eq!(!hours(&repository).is_empty(), has_history, "{flags:?}");
        // Both servers append to the same log.
        let said = agent.log();
        let times = said
            .matches("hourly and daily backups are not being retained")
            .count();
        assert!(times > 0, "{said}");
    }
}

#[test]
fn tiered_backups_are_removed_first_when_space_is_short() {
    let logs = tempfile::TempDir::new().unwrap();
    let Some(mut clock) = Clock::new(logs.path()) else {
        return;
    };
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Ext4, 180) else {
        return;
    };
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill_with_noise(&server, 16);
    let repository = disk.path().join("backups");
    // Retain more backups than the disk can hold.
    let flags = ["--keep-hourly=100", "--keep-daily=100"];
    let mut agent = clock.start(&server, &repository, logs.path(), &flags);
    for _ in 0..14 {
        wait_for_one(&repository, &agent);
        clock.move_by(2 * HALF_AN_HOUR);
    }
    assert_eq!(agent.terminate(), Some(0));
    let log = agent.log();
    let removed_early = "before its retention period expired";
    assert!(log.contains(removed_early), "{log}");
    // The change log has an even lower priority when space is short, so it may warn.
    let is_warning = |line: &&str| line.contains(" WARN ") && !line.contains("change log");
    assert_eq!(log.lines().find(is_warning), None, "{log}");
    assert!(!log.contains("cannot remove an old backup"), "{log}");
    assert!(!log.contains("backup failed"), "{log}");
    assert_eq!(of_origin(&repository, "default").len(), 3);
    assert!(!hours(&repository).is_empty());
    assert_all_whole(&repository);
}

/// A 25 GiB disk with a 2 GiB database, scaled down by 256.
#[test]
fn a_small_dedicated_disk_keeps_a_week_of_recovery_points() {
    const DAY: i64 = 48 * HALF_AN_HOUR;
    let logs = tempfile::TempDir::new().unwrap();
    let (Some(mut clock), Some(disk), Some(binaries)) = (
        Clock::new(logs.path()),
        FaultyDisk::mount(FaultyDiskFormat::Ext4, 130),
        require_default(),
    ) else {
        return;
    };
    let (server, repository) = (TestEtcd::start(&binaries), disk.path());
    let client = server.client();
    fill_with_noise(&server, 8);
    // Small records keep the large ones off the page that each commit rewrites.
    for key in 0..20 {
        client.put(&[b'k', key], &[7; 1000]);
    }
    client.compact(client.put(b"day", b""));
    client.defragment();
    // ext4's overhead and a full change log are not part of the scaled disk.
    disk.leave_free(88);
    let configure = |command: &mut std::process::Command| {
        clock.show_to(command.env("LIFEBOAT_TEST_READ_CHANGES_EVERY_S", "1"))
    };
    let flags = ["--schedule=@every 1s", "--min-free", "15"];
    let mut agent =
        BackupServerProcess::start_as(configure, &server, repository, logs.path(), &flags);
    let mut revisions = Vec::new();
    for day in 0..16 {
        wait_for_one(repository, &agent);
        revisions.push(client.put(b"day", day.to_string().as_bytes()));
        (0..5).for_each(|_| wait_for_one(repository, &agent));
        assert!(hours(repository).len() <= 4, "{}", agent.log());
        wait_until("the recovery window", || {
            let (_, metrics) = agent.get("/metrics");
            let window = metrics
                .lines()
                .find_map(|line| line.strip_prefix("etcd_lifeboat_recovery_window_seconds "))?;
            (window.parse::<f64>().ok()? >= (day.min(7) * DAY) as f64).then_some(())
        });
        if day < 15 {
            clock.move_by(DAY);
        }
    }
    assert_eq!(agent.terminate(), Some(0));
    assert_eq!(of_origin(repository, "default").len(), 3);
    for (day, revision) in revisions.iter().enumerate().skip(8) {
        let from = [
            "--backup-dir",
            text(repository),
            "--at-revision",
            &revision.to_string(),
        ];
        let (restored, _) = start_restored(&binaries, "latest", &from);
        assert_eq!(
            restored
                .etcdctl_ok(&["get", "day", "--print-value-only"])
                .trim(),
            day.to_string()
        );
    }
}

#[rstest::rstest]
fn a_backup_is_thinned_only_if_nothing_is_lost(
    #[values("nothing", "gap", "corrupt log", "corrupt base", "new user")] fault: &str,
) {
    let logs = tempfile::TempDir::new().unwrap();
    let (Some(mut clock), Some(binaries)) = (Clock::new(logs.path()), require_default()) else {
        return;
    };
    // This disk has no room for a drill, but for all backups.
    let Some(disk) = SmallDisk::mount(logs.path(), 100) else {
        return;
    };
    let (server, repository) = (TestEtcd::start(&binaries), disk.0.as_path());
    let client = server.client();
    for day in 0..4 {
        for _ in 0..2 {
            client.put(b"day", b"compacted");
        }
        let revision = client.put(b"day", format!("value of day {day}").as_bytes());
        match fault {
            "gap" => client.compact(revision - 1),
            "new user" => drop(server.etcdctl_ok(&["role", "add", &day.to_string()])),
            "corrupt base" if day == 3 => {
                for backup in of_origin(repository, "default-history") {
                    flip_a_bit(&snapshot(repository, backup["name"].as_str().unwrap()), 200);
                }
            }
            "corrupt log" if day == 3 => {
                let log = ChangeLog::inside(repository);
                for segment in log.list_segments().unwrap() {
                    flip_a_bit(&log.dir().join(segment.name.to_string()), 40);
                }
                client.compact(revision - 1);
            }
            _ => {}
        }
        let mut agent = clock.start(
            &server,
            repository,
            logs.path(),
            &["--max-number-of-backups=1"],
        );
        (0..3).for_each(|_| wait_for_one(repository, &agent));
        wait_until("the change log", || {
            ChangeLog::inside(repository)
                .list_segments()
                .ok()?
                .pop()
                .filter(|last| last.name.to.main() == revision)
        });
        assert_eq!(agent.terminate(), Some(0));
        clock.move_by(48 * HALF_AN_HOUR);
    }
    assert_eq!(
        hours(repository).len(),
        if fault == "nothing" { 3 } else { 4 }
    );
}

fn flip_a_bit(path: &Path, offset: usize) {
    let mut bytes = std::fs::read(path).unwrap();
    bytes[offset] ^= 1;
    std::fs::write(path, bytes).unwrap();
}
