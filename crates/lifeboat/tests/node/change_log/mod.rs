//! Tests the backup server's change log against a real etcd.

mod during_backup;
mod fixture;
mod omitted_changes;
mod rolled_back;
mod unrecorded;
mod unscheduled_backups;
mod verification;
mod watch;

use crate::support::node::clock::Clock;
use crate::support::node::{
    BackupServerProcess, SmallDisk, fill_with_noise, lifeboat, names, text, told, wait_until,
};
use repository::change_log::{ChangeLog, ChangeLogCoverage};
use repository::directory::Repository;
use std::path::{Path, PathBuf};
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;
use test_support::hanging_dir::HangingDir;

/// The warning of a command that could not get the latest changes.
const MAY_BE_MISSING: &str =
    "may be missing because the change log could not be brought up to date";

fn reach(repository: &Path) -> Option<ChangeLogCoverage> {
    let repository = Repository::open(repository).ok()?;
    ChangeLog::for_repository(&repository).coverage().ok()?
}

/// Returns the last revision in the change log.
fn logged(repository: &Path) -> Option<i64> {
    let log = ChangeLog::for_repository(&Repository::open(repository).ok()?);
    Some(log.list_segments().unwrap().last()?.name.to.main())
}

#[test]
fn a_server_keeps_every_change_also_between_its_backups() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill_with_noise(&server, 12);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let data_dir = server.data_dir();
    // The next backup is due in a year.
    let flags = ["--schedule", "@every 8760h", "--data-dir", text(&data_dir)];
    let mut agent = BackupServerProcess::start_as(
        |command| {
            command.env("LIFEBOAT_TEST_READ_CHANGES_EVERY_S", "1");
        },
        &server,
        &repository,
        dir.path(),
        &flags,
    );
    wait_until("the changes of the first backup", || logged(&repository));
    for number in 0..3 {
        let revision = server.client().put(b"key", &[number]);
        server.client().compact(revision - 1);
        wait_until("a change between the backups", || {
            (logged(&repository)? >= revision).then_some(())
        });
    }
    assert_eq!(names(&repository, "backup").len(), 1);
    let (_, metrics) = agent.get("/metrics");
    assert!(
        metrics.contains("\netcd_lifeboat_change_log_failing 0"),
        "{metrics}"
    );
    assert_eq!(agent.terminate(), Some(0));
    let list = lifeboat(&["list", "--backup-path", text(&repository)]);
    assert!(
        told(&list).contains("The change log covers 20"),
        "{}",
        told(&list)
    );
}

#[test]
fn recent_deletion_is_visible_immediately() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let map = |server: &TestEtcd, value: &str| {
        let metadata = r#"{"name":"web","namespace":"shop"}"#;
        let map = format!(
            r#"{{"kind":"ConfigMap","apiVersion":"v1","metadata":{metadata},"data":{{"v":"{value}"}}}}"#
        );
        let key = b"/registry/configmaps/shop/web";
        server.client().put(key, map.as_bytes());
    };
    map(&server, "first");
    // The next backup is due in a year, and the next change log update in minutes.
    let data_dir = server.data_dir();
    let flags = ["--schedule", "@every 8760h", "--data-dir", text(&data_dir)];
    let mut agent = BackupServerProcess::start(&server, &repository, &flags);
    wait_until("the changes of the first backup", || logged(&repository));
    let ask = |args: &[&str]| {
        let place = ["-n", "shop", "--backup-path", text(&repository)];
        told(&lifeboat(&[args, &place].concat()))
    };
    map(&server, "second");
    let now = ask(&["get", "configmap/web", "-o", "yaml"]);
    assert!(now.contains("v: second"), "{now}");
    server.etcdctl_ok(&["del", "/registry/configmaps/shop/web"]);
    let before = ["--at", "before-deletion", "-o", "yaml"];
    let deleted = ask(&[&["get", "configmap/web"][..], &before].concat());
    assert!(deleted.contains("v: second"), "{deleted}");
    let log = ask(&["log", "configmap/web"]);
    assert!(log.contains("deleted"), "{log}");
    // With an unresponsive member, the command warns and shows the changes that are already logged.
    server.signal("-STOP");
    let old = ask(&["log", "configmap/web"]);
    assert!(old.contains(MAY_BE_MISSING), "{old}");
    assert!(old.contains("deleted"), "{old}");
    server.signal("-CONT");
    assert_eq!(agent.terminate(), Some(0));
    let alone = ask(&["log", "configmap/web"]);
    assert!(!alone.contains(MAY_BE_MISSING), "{alone}");
}

#[test]
fn a_log_that_cannot_be_written_is_reported_and_backups_go_on() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let Some(disk) = SmallDisk::mount(dir.path(), 100) else {
        return;
    };
    let repository = disk.0.join("backups");
    std::fs::create_dir(&repository).unwrap();
    // A file is where the directory of the log should be.
    std::fs::write(repository.join(".changes"), "mine").unwrap();
    let mut agent = BackupServerProcess::start_logging_in(
        &server,
        &repository,
        dir.path(),
        &["--schedule", "@every 2s"],
    );
    agent.wait_for("cannot update the change log");
    let before = names(&repository, "backup");
    wait_until("more backups", || {
        (names(&repository, "backup") != before).then_some(())
    });
    let (_, metrics) = agent.get("/metrics");
    assert!(
        metrics.contains("\netcd_lifeboat_change_log_failing 1"),
        "{metrics}"
    );
    assert_eq!(agent.terminate(), Some(0));
    assert_eq!(std::fs::read(repository.join(".changes")).unwrap(), b"mine");
    assert_eq!(reach(&repository), None);
}

/// The next backup is due in a year.
const ONE_BACKUP: [&str; 2] = ["--schedule", "@every 8760h"];

/// Starts a server that takes one backup and then updates the change log every second.
fn start(server: &TestEtcd, repository: &Path) -> BackupServerProcess {
    let data_dir = server.data_dir();
    let flags = [&ONE_BACKUP[..], &["--data-dir", text(&data_dir)]].concat();
    BackupServerProcess::start_as(
        |command| {
            command.env("LIFEBOAT_TEST_READ_CHANGES_EVERY_S", "1");
        },
        server,
        repository,
        repository.parent().unwrap(),
        &flags,
    )
}

fn wait_for_change(server: &TestEtcd, repository: &Path) {
    let revision = server.client().put(b"key", b"value");
    wait_until("the newest change in the log", || {
        (logged(repository)? >= revision).then_some(())
    });
}

fn newest_segment(repository: &Path) -> PathBuf {
    let log = ChangeLog::for_repository(&Repository::open(repository).unwrap());
    let newest = log.list_segments().unwrap().pop().unwrap().name;
    repository.join(".changes").join(newest.to_string())
}

#[test]
fn corrupt_segment_is_reported_and_logging_continues() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    server.client().put(b"key", b"value");
    let mut agent = start(&server, &repository);
    wait_until("the changes of the first backup", || logged(&repository));
    wait_for_change(&server, &repository);
    let newest = newest_segment(&repository);
    std::fs::write(&newest, "damaged").unwrap();
    server.client().put(b"key", b"value");
    let log = agent.wait_for("skipping change log segment");
    let name = newest.file_name().unwrap().to_str().unwrap();
    assert!(log.contains(name), "{log}");
    wait_for_change(&server, &repository);
    assert_eq!(names(&repository, "backup").len(), 1);
    assert_eq!(agent.terminate(), Some(0));
}

#[test]
fn a_log_that_could_not_be_written_goes_on_as_soon_as_it_can() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    std::fs::create_dir(&repository).unwrap();
    let in_the_way = repository.join(".changes");
    std::fs::write(&in_the_way, "mine").unwrap();
    let mut agent = start(&server, &repository);
    agent.wait_for("cannot update the change log");
    std::fs::remove_file(in_the_way).unwrap();
    wait_for_change(&server, &repository);
    assert_eq!(agent.terminate(), Some(0));
}

#[test]
fn what_has_changed_while_no_server_ran_is_read_as_soon_as_one_starts() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let Some(mut clock) = Clock::new(dir.path()) else {
        return;
    };
    let repository = dir.path().join("backups");
    server.client().put(b"key", b"value");
    let data_dir = server.data_dir();
    let flags = [&ONE_BACKUP[..], &["--data-dir", text(&data_dir)]].concat();
    let start = |clock: &Clock| clock.start(&server, &repository, dir.path(), &flags);
    let mut agent = start(&clock);
    wait_until("the changes of the backup", || logged(&repository));
    assert_eq!(agent.terminate(), Some(0));
    let revision = server.client().put(b"key", b"later");
    clock.move_by(600);
    let mut agent = start(&clock);
    wait_until("the newest change in the log", || {
        (logged(&repository)? >= revision).then_some(())
    });
    assert_eq!(names(&repository, "backup").len(), 1);
    assert_eq!(agent.terminate(), Some(0));
}

#[test]
fn hung_change_log_disk_does_not_block_health_checks_or_shutdown() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let changes = repository.join(".changes");
    std::fs::create_dir_all(&changes).unwrap();
    let Some(hanging) = HangingDir::mount(&changes) else {
        return;
    };
    let mut agent = start(&server, &repository);
    agent.wait_for("cannot update the change log: the backup disk is not responding");
    assert_eq!(agent.get("/healthz").0, 200);
    assert_eq!(agent.terminate(), Some(0));
    drop(hanging);
}
