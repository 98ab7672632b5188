//! Tests the backup server's scheduled runs against real etcd, including signals, crashes and
//! faults.

use crate::support::node;
use crate::support::node::{
    BackupServerProcess, SmallDisk, assert_all_whole, backup_once, command, fill, lifeboat, names,
    of_origin, text, told, wait_until,
};
use std::process::Command;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;

#[test]
fn server_retains_three_backups_and_exits_promptly_on_sigterm() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let mut agent = BackupServerProcess::start(&server, &repository, &["--schedule", "@every 1s"]);
    let log = wait_until("more backups than are kept", || {
        let log = agent.log();
        (log.matches("removed ").count() > 3).then_some(log)
    });
    // HashKV blocks a member's writes, so it runs once a day, however many backups were pruned
    // since.
    assert_eq!(log.matches(",member\"").count(), 1, "{log}");
    assert_eq!(agent.terminate(), Some(0));
    assert_eq!(of_origin(&repository, "default").len(), 3);
    assert_eq!(names(&repository, "partial"), [""; 0]);
    assert_all_whole(&repository);
}

#[test]
fn sigterm_in_mid_run_ends_it_within_five_seconds_and_leaves_nothing() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill(&server, 100);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    for wait_ms in [0, 200, 500] {
        let mut agent =
            BackupServerProcess::start(&server, &repository, &["--schedule", "@every 1s"]);
        wait_until("a run", || node::partial_bytes(&repository));
        std::thread::sleep(Duration::from_millis(wait_ms));
        assert_eq!(agent.terminate(), Some(0));
        assert_eq!(names(&repository, "partial"), [""; 0]);
    }
    assert_all_whole(&repository);
}

#[test]
fn clock_jumps_neither_stop_nor_duplicate_backups() {
    let Some(binaries) = require_default() else {
        return;
    };
    let library = std::fs::read_dir("/usr/lib")
        .unwrap()
        .flatten()
        .map(|entry| entry.path().join("faketime/libfaketime.so.1"))
        .find(|path| path.exists());
    let Some(library) = library else {
        test_support::requirement::skip("no library to change a clock: install Debian's faketime");
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill(&server, 1);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let offset = dir.path().join("offset");
    std::fs::write(&offset, "+0\n").unwrap();
    let on_a_wrong_clock = |command: &mut Command| {
        command
            .env("LD_PRELOAD", &library)
            .env("FAKETIME_TIMESTAMP_FILE", &offset)
            .env("FAKETIME_NO_CACHE", "1")
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    };
    let flags = ["--schedule", "@every 2s", "--type", "None"];
    let mut agent =
        BackupServerProcess::start_as(on_a_wrong_clock, &server, &repository, dir.path(), &flags);
    for jump in ["+0\n", "+3600\n", "-3600\n"] {
        // Replace the file atomically, so that the server never reads an empty offset.
        let new = offset.with_extension("new");
        std::fs::write(&new, jump).unwrap();
        std::fs::rename(&new, &offset).unwrap();
        let start = Instant::now();
        let before = names(&repository, "backup").len();
        // A scheduler that followed the clock would run an hour's backups at once, or none for an
        // hour. One run may be in progress, a second one due and a third one almost due, so it
        // takes five to span two full periods.
        wait_until("five more backups", || {
            (names(&repository, "backup").len() >= before + 5).then_some(())
        });
        let took = start.elapsed();
        assert!(
            took > Duration::from_secs(4),
            "{took:?} after {jump:?}: {}",
            agent.log()
        );
    }
    assert_eq!(agent.terminate(), Some(0));
    // Names sort in sequence order even though the clock went back.
    let order = names(&repository, "backup");
    let mut by_name = order.clone();
    by_name.sort();
    by_name.reverse();
    assert_eq!(order, by_name);
}

#[test]
fn killed_server_leaves_no_partial_backup_and_loses_none() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill(&server, 20);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    assert!(backup_once(&server, &repository, &[]).status.success());
    let first = names(&repository, "backup");
    // Each run is killed a little later: during streaming, verification, the rename or pruning. A
    // run takes about 300 ms in this build, and longer under load, so continue until one was
    // published before the kill.
    let (mut left_something, mut were_published) = (0, 0);
    for step in 0..100_u64 {
        if step >= 16 && were_published > 0 {
            break;
        }
        let before = names(&repository, "backup");
        let mut agent =
            BackupServerProcess::start(&server, &repository, &["--schedule", "@every 1s"]);
        wait_until("a run", || names(&repository, "partial").pop());
        let later = 200 * step.saturating_sub(16);
        std::thread::sleep(Duration::from_millis(25 * step + later));
        agent.kill();
        left_something += names(&repository, "partial").len().min(1);
        let now = names(&repository, "backup");
        were_published += usize::from(now.first() != before.first());
        assert_all_whole(&repository);
        // A backup is removed only after three newer ones have replaced it.
        let kept: Vec<_> = before.iter().take(3).collect();
        let missing = kept.iter().filter(|name| !now.contains(name)).count();
        let new = now.iter().filter(|name| !before.contains(name)).count();
        assert!(missing <= new, "{before:?} became {now:?}");
        assert!(now.contains(&first[0]), "{now:?}");
    }
    assert!(
        left_something > 0,
        "no kill hit a run: the test showed nothing"
    );
    assert!(
        were_published > 0,
        "no kill came after the rename: the test did not show that"
    );
    // One more run, with no concurrent one, removes all partial backups.
    assert!(backup_once(&server, &repository, &[]).status.success());
    assert_eq!(names(&repository, "partial"), [""; 0]);
    assert_all_whole(&repository);
}

#[test]
fn full_disk_fails_one_run_and_a_later_one_succeeds() {
    let Some(binaries) = require_default() else {
        return;
    };
    let dir = TempDir::new().unwrap();
    let Some(disk) = SmallDisk::mount(dir.path(), 200) else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill(&server, 40);
    let repository = disk.0.join("backups");
    assert!(backup_once(&server, &repository, &[]).status.success());
    let before = names(&repository, "backup");

    let filler = disk.0.join("filler");
    let log_dir = dir.path().join("logs");
    std::fs::create_dir(&log_dir).unwrap();
    let flags = ["--schedule", "@every 1s", "--min-free", "0"];
    let mut agent = BackupServerProcess::start_logging_in(&server, &repository, &log_dir, &flags);
    // Suspend the server while it writes, fill the disk, and resume it.
    let in_the_middle =
        || node::partial_bytes(&repository).filter(|bytes| (1..30 << 20).contains(bytes));
    wait_until("a run that is at work", || {
        in_the_middle()?;
        agent.signal("-STOP");
        let caught = in_the_middle();
        if caught.is_none() {
            agent.signal("-CONT");
        }
        caught
    });
    let filled = std::fs::write(&filler, vec![1; 200 << 20]);
    assert_eq!(filled.unwrap_err().kind(), std::io::ErrorKind::StorageFull);
    agent.signal("-CONT");
    let log = agent.wait_for("backup failed");
    assert!(log.contains("No space left on device"), "{log}");
    assert_eq!(names(&repository, "partial"), [""; 0]);
    assert_all_whole(&repository);
    assert!(names(&repository, "backup").contains(&before[0]));

    let made = agent.log().matches("backup completed").count();
    std::fs::remove_file(&filler).unwrap();
    wait_until("a backup after the disk has room again", || {
        (agent.log().matches("backup completed").count() > made).then_some(())
    });
    assert_eq!(agent.terminate(), Some(0));
    assert_all_whole(&repository);
}

#[test]
fn two_servers_on_one_repository_do_not_get_into_each_others_way() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill(&server, 5);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let mut agents = [0, 1]
        .map(|_| BackupServerProcess::start(&server, &repository, &["--schedule", "@every 1s"]));
    // Both servers append to the same log.
    agents[0].wait_for("another backup server is backing up this node");
    agents[0].wait_for("removed ");
    for agent in &mut agents {
        assert_eq!(agent.terminate(), Some(0));
    }
    // The number of hourly and daily backups depends on the time of day.
    assert_eq!(of_origin(&repository, "default").len(), 3);
    assert_eq!(names(&repository, "foreign"), [""; 0]);
    assert_all_whole(&repository);
}

/// Only the server in a pod reports to the cluster.
#[test]
fn node_service_yields_to_the_pod_server_until_it_exits() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let often = ["--schedule", "@every 1s"];
    let service = BackupServerProcess::start(&server, &repository, &often);
    service.wait_for("backup completed");
    let log_dir = TempDir::new().unwrap();
    let in_pod = |command: &mut Command| {
        command.env("KUBERNETES_SERVICE_HOST", "127.0.0.1");
    };
    let mut pod =
        BackupServerProcess::start_as(in_pod, &server, &repository, log_dir.path(), &often);
    pod.wait_for("backup completed");
    let log = service.wait_for("another backup server is backing up this node");
    assert_eq!(pod.terminate(), Some(0));
    wait_until("that the service goes on", || {
        let made = |log: &str| log.matches("backup completed").count();
        (made(&service.log()) > made(&log)).then_some(())
    });
}

#[test]
fn failing_node_service_yields_to_the_pod_server() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let mut unreachable = TestEtcd::start(&binaries);
    unreachable.stop();
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let often = ["--schedule", "@every 1s"];
    let service = BackupServerProcess::start(&unreachable, &repository, &often);
    service.wait_for("backup failed");
    let log_dir = TempDir::new().unwrap();
    let in_pod = |command: &mut Command| {
        command.env("KUBERNETES_SERVICE_HOST", "127.0.0.1");
    };
    let pod = BackupServerProcess::start_as(in_pod, &server, &repository, log_dir.path(), &often);
    pod.wait_for("backup completed");
    service.wait_for("another backup server is backing up this node");
}

#[test]
fn crashed_background_task_does_not_stop_backups() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let with_bugs = |command: &mut Command| {
        command.env("LIFEBOAT_TEST_BUG_BESIDE_BACKUPS", "1");
    };
    let often = ["--schedule", "@every 1s"];
    let mut agent =
        BackupServerProcess::start_as(with_bugs, &server, &repository, dir.path(), &often);
    wait_until("backups", || {
        (agent.log().matches("backup completed").count() > 2).then_some(())
    });
    let log = agent.log();
    for work in ["change log", "health and metrics endpoint"] {
        assert!(log.contains(&format!("task \"{work}\" crashed")), "{log}");
    }
    assert_eq!(agent.terminate(), Some(0));
}

#[test]
fn server_retries_a_lock_that_failed_at_startup() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let in_the_way = repository.join(".server");
    std::fs::create_dir_all(&repository).unwrap();
    std::os::unix::fs::symlink("/nowhere", &in_the_way).unwrap();
    let often = ["--schedule", "@every 1s"];
    let agent = BackupServerProcess::start(&server, &repository, &often);
    agent.wait_for("cannot acquire the lock that prevents two backup servers from running");
    agent.wait_for("backup completed");
    std::fs::remove_file(&in_the_way).unwrap();
    wait_until("the lock", || in_the_way.is_file().then_some(()));
    let log_dir = TempDir::new().unwrap();
    let second =
        BackupServerProcess::start_logging_in(&server, &repository, log_dir.path(), &often);
    second.wait_for("another backup server is backing up this node");
}

#[test]
fn new_cluster_id_is_reported_and_the_old_backup_is_retained() {
    let Some(binaries) = require_default() else {
        return;
    };
    let old = TestEtcd::start(&binaries);
    old.client().put(b"key", b"value");
    let new = node::another_cluster(&binaries);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let mut agent = BackupServerProcess::start(&old, &repository, &["--schedule", "@every 1s"]);
    agent.wait_for("removed ");
    agent.terminate();
    // Only the removals of the next server count.
    std::fs::remove_file(&agent.log).unwrap();
    let old_lineage = names(&repository, "backup");
    let mut agent = BackupServerProcess::start(&new, &repository, &["--schedule", "@every 1s"]);
    let log = wait_until("three backups of the new cluster and one that goes", || {
        let log = agent.log();
        (log.matches("removed ").count() > old_lineage.len()).then_some(log)
    });
    assert!(log.contains("the cluster ID changed"), "{log}");
    agent.terminate();
    let now = names(&repository, "backup");
    assert_eq!(of_origin(&repository, "default").len(), 4, "{now:?}");
    assert!(now.contains(&old_lineage[0]));
}

#[test]
fn etcd_reset_does_not_evict_the_last_earlier_backup() {
    let Some(binaries) = require_default() else {
        return;
    };
    let mut server = TestEtcd::start(&binaries);
    for number in 0..9 {
        server
            .client()
            .put(format!("key{number}").as_bytes(), b"value");
    }
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let mut agent = BackupServerProcess::start(&server, &repository, &["--schedule", "@every 1s"]);
    agent.wait_for("removed ");
    agent.terminate();
    // Only the removals of the next server count.
    std::fs::remove_file(&agent.log).unwrap();
    let before = names(&repository, "backup");
    // The same flags, so the same ids.
    server.stop();
    let member = server.db();
    std::fs::remove_dir_all(member.ancestors().nth(2).unwrap()).unwrap();
    server.restart(&binaries);
    let mut agent = BackupServerProcess::start(&server, &repository, &["--schedule", "@every 1s"]);
    let log = wait_until("backups of the empty etcd that replace one another", || {
        let log = agent.log();
        (log.matches("removed ").count() > before.len()).then_some(log)
    });
    assert!(log.contains("revision on this node dropped from"), "{log}");
    assert!(!log.contains("the cluster ID changed"), "{log}");
    agent.terminate();
    let now = names(&repository, "backup");
    assert_eq!(of_origin(&repository, "default").len(), 4, "{now:?}");
    assert!(now.contains(&before[0]));
}

#[test]
fn certificates_that_rotate_between_runs_are_read_again() {
    let Some(server) = TestEtcd::start_default_with_tls() else {
        return;
    };
    let pki = server.pki.as_ref().unwrap();
    let dir = TempDir::new().unwrap();
    let (cert, key) = (dir.path().join("c.crt"), dir.path().join("c.key"));
    // First a certificate that the server does not accept.
    let other = test_support::pki::Pki::create(dir.path());
    std::fs::copy(&other.client_cert, &cert).unwrap();
    std::fs::copy(&other.client_key, &key).unwrap();
    let repository = dir.path().join("backups");
    let flags = [
        "--schedule",
        "@every 2s",
        "--cacert",
        text(&pki.ca),
        "--cert",
        text(&cert),
        "--key",
        text(&key),
    ];
    let mut agent = BackupServerProcess::start(&server, &repository, &flags);
    agent.wait_for("the member may have rejected the client certificate");
    std::fs::copy(&pki.client_cert, &cert).unwrap();
    std::fs::copy(&pki.client_key, &key).unwrap();
    agent.wait_for("backup completed");
    assert_eq!(agent.terminate(), Some(0));
}

#[test]
fn a_wrong_command_line_ends_with_2_and_says_what_to_write() {
    for (flags, told_is) in [
        (&["--schedule", "* * * * 7"][..], "Sunday is 0"),
        (&["--schedule", "0 0 31 2 *"], "would not trigger a backup"),
        (&["--timezone", "Berlin"], "Europe/Berlin"),
        (&["--type", "Some"], "RetentionNumber"),
        (&["--max-number-of-backups", "0"], "0 is not in 1.."),
        (
            &["--max-size-of-backups-gb", "4"],
            "requires --type RetentionSize",
        ),
        (
            &["--type", "None", "--max-number-of-backups", "4"],
            "remove the flag",
        ),
        (
            &["--cert", "c.crt"],
            "--cert and --key must be used together",
        ),
        (&["--no-such-flag"], "--no-such-flag"),
    ] {
        let output = lifeboat(&[&["backup-server"], flags].concat());
        let log = told(&output);
        assert_eq!(output.status.code(), Some(2), "{flags:?}: {log}");
        assert!(log.contains(told_is), "{flags:?}: {log}");
    }
}

#[test]
fn a_server_that_is_not_enabled_idles_until_it_is_stopped() {
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let log = std::fs::File::create(dir.path().join("log")).unwrap();
    let child = command(&[
        "backup-server",
        "--enabled=false",
        "--backup-path",
        text(&repository),
    ])
    .stderr(log)
    .spawn()
    .unwrap();
    let mut agent = BackupServerProcess {
        child,
        log: dir.path().join("log"),
    };
    agent.wait_for("backups are disabled on this node");
    assert_eq!(agent.terminate(), Some(0));
    assert!(!repository.exists());
}

#[test]
fn blocked_certificate_read_fails_only_the_backup_run() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let pipe = dir.path().join("ca.crt");
    let made = Command::new("mkfifo").arg(&pipe).status();
    assert!(made.unwrap().success());
    let repository = dir.path().join("backups");
    let endpoint = server.endpoint.replace("http://", "https://");
    let flags = ["--endpoints", &endpoint, "--cacert", text(&pipe)];
    let log = dir.path().join("agent.log");
    let more = [
        "--listen",
        "127.0.0.1:0",
        "--backup-path",
        text(&repository),
    ];
    let mut command = command(&[&["backup-server"][..], &flags, &more].concat());
    let child = command.stderr(node::log_file(&log)).spawn().unwrap();
    let mut agent = BackupServerProcess { child, log };
    agent.wait_for("reason=\"member\"");
    assert_eq!(agent.get("/healthz").0, 200);
    assert_eq!(agent.terminate(), Some(0));
}
