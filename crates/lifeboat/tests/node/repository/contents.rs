//! Tests which entries of a repository count as backups, and how they are held, pruned and listed.

use crate::support::node;
use crate::support::node::{
    BackupServerProcess, SmallDisk, assert_all_whole, backup_once, fill, lifeboat, list, names,
    text, told, wait_until,
};
use rstest::rstest;
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;

#[test]
fn verify_reports_the_offset_of_a_flipped_byte() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill(&server, 2);
    let dir = TempDir::new().unwrap();
    assert!(backup_once(&server, dir.path(), &[]).status.success());
    let name = names(dir.path(), "backup").remove(0);
    let backup = dir.path().join(&name);
    let snapshot = backup.join(format!("snapshot_{name}.db"));
    let mut bytes = std::fs::read(&snapshot).unwrap();
    bytes[1_000_000] ^= 4;
    std::fs::write(&snapshot, bytes).unwrap();
    let output = lifeboat(&["verify", text(&backup)]);
    assert_eq!(output.status.code(), Some(1));
    let log = told(&output);
    assert!(
        log.contains("snapshot checksum mismatch at offsets 983040 to 1048576"),
        "{log}"
    );
}

#[test]
fn incomplete_archive_is_reported_without_failing_the_backup() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let config = dir.path().join("config");
    std::fs::create_dir_all(config.join("tmp/etcd-backup")).unwrap();
    std::fs::write(config.join("ca.key"), "secret").unwrap();
    // kubeadm leaves copies of etcd's data there, and a user may leave a large file.
    for (name, mib) in [("tmp/etcd-backup/db", 200), ("snapshot.db", 9)] {
        let file = std::fs::File::create(config.join(name)).unwrap();
        file.set_len(mib << 20).unwrap();
    }
    let flags = [
        "--host-root",
        text(dir.path()),
        "--config-dir",
        text(&config),
    ];
    let output = backup_once(&server, &repository, &flags);
    assert!(output.status.success(), "{}", told(&output));
    assert!(
        told(&output).contains("is incomplete") && told(&output).contains("snapshot.db"),
        "{}",
        told(&output)
    );
    let name = names(&repository, "backup").remove(0);
    let record = std::fs::read(repository.join(&name).join("backup.json")).unwrap();
    let record: Value = serde_json::from_slice(&record).unwrap();
    assert_eq!(
        record["archive_missing"].as_array().unwrap().len(),
        1,
        "{record}"
    );
    let archive = repository
        .join(&name)
        .join(format!("static_kuberesources_{name}.tar.gz"));
    let list = Command::new("tar")
        .arg("tzf")
        .arg(archive)
        .output()
        .unwrap();
    let list = String::from_utf8(list.stdout).unwrap();
    assert!(
        list.contains("config/ca.key") && !list.contains("config/tmp"),
        "{list}"
    );
    assert_all_whole(&repository);
}

#[test]
fn held_backup_is_retained_until_released() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    for _ in 0..4 {
        assert!(backup_once(&server, &repository, &[]).status.success());
    }
    let all = names(&repository, "backup");
    let hold = |args: &[&str]| {
        let path = ["--backup-path", text(&repository)];
        lifeboat(&[&["hold"][..], args, &path].concat())
    };
    let prune = || {
        let path = ["--backup-path", text(&repository)];
        let keep = ["--type", "RetentionNumber", "--max-number-of-backups", "1"];
        lifeboat(&[&["prune-backups"][..], &path, &keep].concat())
    };
    assert!(hold(&[&all[3]]).status.success());
    // Holding is idempotent.
    assert!(hold(&[&all[3]]).status.success());
    assert!(prune().status.success());
    assert_eq!(
        names(&repository, "backup"),
        [all[0].clone(), all[3].clone()]
    );
    let listed = node::list(&repository);
    assert_eq!(
        (&listed[0]["held"], &listed[1]["held"]),
        (&false.into(), &true.into())
    );
    let table = told(&lifeboat(&["list", "--backup-path", text(&repository)]));
    assert_eq!(table.matches(" held").count(), 1, "{table}");
    // A held backup whose removal was interrupted by a crash is reinstated.
    std::fs::rename(
        repository.join(&all[3]),
        repository.join(format!(".removing-{}", all[3])),
    )
    .unwrap();
    assert!(prune().status.success());
    assert!(names(&repository, "backup").contains(&all[3]));
    assert!(hold(&["--release", &all[3]]).status.success());
    assert!(prune().status.success());
    assert_eq!(names(&repository, "backup"), [all[0].clone()]);
    for wrong in [&all[3], "2020-01-01_000000", "..", "x/y", ""] {
        let output = hold(&[wrong]);
        assert_eq!(output.status.code(), Some(1), "{wrong}");
        assert!(told(&output).contains("not found in"), "{}", told(&output));
    }
}

#[test]
fn a_rebuilt_cluster_never_removes_the_only_backup_of_the_lost_one() {
    let Some(binaries) = require_default() else {
        return;
    };
    let mut server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let keep = ["--type", "RetentionNumber", "--max-number-of-backups", "2"];
    let back_up = |server: &TestEtcd, value: &[u8], changes: usize| {
        for _ in 0..changes {
            server.client().put(b"key", value);
        }
        let output = backup_once(server, &repository, &keep);
        assert!(output.status.success(), "{}", told(&output));
        told(&output)
    };
    back_up(&server, b"lost", 5);
    let lost = names(&repository, "backup").remove(0);
    // The same flags produce the same IDs, and the new cluster's first backup has a higher
    // revision.
    server.stop();
    std::fs::remove_dir_all(server.data_dir()).unwrap();
    server.restart(&binaries);
    let said = back_up(&server, b"rebuilt", 9);
    assert!(
        said.contains("does not match the previous backup"),
        "{said}"
    );
    for _ in 0..3 {
        let said = back_up(&server, b"rebuilt", 3);
        assert!(!said.contains("does not match the previous"), "{said}");
    }
    let kept = names(&repository, "backup");
    assert_eq!(kept.len(), 3);
    assert!(kept.contains(&lost), "{kept:?}");
}

#[test]
fn maximum_sequence_number_does_not_outrank_later_backups() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    assert!(backup_once(&server, &repository, &[]).status.success());
    let first = names(&repository, "backup").remove(0);
    let path = repository.join(&first).join("backup.json");
    let record = std::fs::read_to_string(&path).unwrap();
    let largest = format!("\"sequence\": {}", u64::MAX);
    let forged = record.replacen("\"sequence\": 1", &largest, 1);
    std::fs::write(&path, policy::metadata::with_digest(&forged)).unwrap();
    let keep = ["--type", "RetentionNumber", "--max-number-of-backups", "2"];
    for _ in 0..3 {
        let output = backup_once(&server, &repository, &keep);
        assert!(output.status.success(), "{}", told(&output));
        let made = told(&output);
        let newest = names(&repository, "backup").remove(0);
        assert!(
            made.contains(&newest),
            "the newest is the one just made: {made}"
        );
    }
    assert_eq!(names(&repository, "backup").len(), 2);
    assert!(!names(&repository, "backup").contains(&first));
}

#[test]
fn forged_metadata_cannot_inject_list_rows() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    assert!(backup_once(&server, &repository, &[]).status.success());
    let name = names(&repository, "backup").remove(0);
    let path = repository.join(&name).join("backup.json");
    let record = std::fs::read_to_string(&path).unwrap();
    let forged = record.replacen(
        "on-demand",
        "x\\u001b[2J\\n2030-01-01_000000 backup default",
        1,
    );
    std::fs::write(&path, policy::metadata::with_digest(&forged)).unwrap();
    std::fs::create_dir(repository.join("a\nb\u{1b}[1m")).unwrap();
    let output = lifeboat(&["list", "--backup-path", text(&repository)]);
    let shown = told(&output);
    assert!(!shown.contains('\u{1b}'), "{shown:?}");
    assert!(
        !shown.lines().any(|line| line.starts_with("2030")),
        "{shown}"
    );
    assert!(
        shown.contains("is not a valid name for a Backup"),
        "{shown}"
    );
    let output = backup_once(&server, &repository, &["--origin", "Not a name"]);
    assert_eq!(output.status.code(), Some(2), "{}", told(&output));
}

#[test]
fn foreign_entries_are_listed_and_never_touched() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    for _ in 0..3 {
        assert!(backup_once(&server, &repository, &[]).status.success());
    }
    let newest = names(&repository, "backup").remove(0);
    // Add a directory named like a backup, foreign entries, and corrupt metadata.
    std::fs::create_dir(repository.join("2020-01-01_000000")).unwrap();
    // A FIFO without a writer must not block any command.
    let pipe = repository.join("2020-01-01_000000/backup.json");
    Command::new("mkfifo").arg(pipe).status().unwrap();
    std::fs::create_dir(repository.join("mine")).unwrap();
    std::fs::write(repository.join("notes.txt"), "mine").unwrap();
    std::fs::write(repository.join(".hidden"), "mine").unwrap();
    std::fs::write(repository.join(&newest).join("backup.json"), "{").unwrap();
    let foreign = ["notes.txt", "mine"];
    assert_eq!(names(&repository, "foreign"), foreign);
    // Unreadable backups are distinguished from foreign entries, and are not removed either.
    let unreadable = [&newest, "2020-01-01_000000"];
    assert_eq!(names(&repository, "unreadable"), unreadable);
    let output = lifeboat(&[
        "prune-backups",
        "--backup-path",
        text(&repository),
        "--type",
        "RetentionNumber",
        "--maxNumberOfBackups",
        "1",
        "--output",
        "json",
    ]);
    let pruned: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(pruned["kept"].as_array().unwrap().len(), 1);
    let removed = pruned["removed"].as_array().unwrap();
    assert_eq!(removed.len(), 1);
    assert_eq!(
        pruned["reasons"][removed[0].as_str().unwrap()],
        "exceeds the retention count (1 newer backup retained)"
    );
    assert_eq!(names(&repository, "foreign"), foreign);
    assert_eq!(names(&repository, "unreadable"), unreadable);
    assert!(repository.join(".hidden").exists());
}

#[test]
fn world_readable_directory_keeps_its_mode_with_a_warning() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let mode = |path: &Path| {
        let output = Command::new("stat")
            .args(["-c", "%a", text(path)])
            .output()
            .unwrap();
        told(&output).trim().to_string()
    };
    let open = dir.path().join("open");
    std::fs::create_dir(&open).unwrap();
    Command::new("chmod")
        .args(["0755", text(&open)])
        .status()
        .unwrap();
    std::fs::write(open.join("somebody-elses"), "").unwrap();
    let output = backup_once(&server, &open, &[]);
    assert!(
        output.status.success() && told(&output).contains("permissions 0755 on"),
        "{}",
        told(&output)
    );
    assert_eq!(mode(&open), "755");
    // An empty directory, such as the kubelet creates, is assumed to be only for backups.
    let empty = dir.path().join("empty");
    std::fs::create_dir(&empty).unwrap();
    Command::new("chmod")
        .args(["0755", text(&empty)])
        .status()
        .unwrap();
    let output = backup_once(&server, &empty, &[]);
    assert!(!told(&output).contains("warning"), "{}", told(&output));
    assert_eq!(mode(&empty), "700");
    let ours = dir.path().join("made/by/us");
    let output = backup_once(&server, &ours, &[]);
    assert!(!told(&output).contains("warning"), "{}", told(&output));
    assert_eq!(mode(&ours), "700");
    let name = names(&ours, "backup").remove(0);
    assert_eq!(mode(&ours.join(&name)), "700");
    for file in std::fs::read_dir(ours.join(&name)).unwrap().flatten() {
        assert_eq!(mode(&file.path()), "600", "{file:?}");
    }
}

#[test]
fn second_etcd_on_a_node_has_its_own_repository() {
    let Some(binaries) = require_default() else {
        return;
    };
    let dir = TempDir::new().unwrap();
    let main = dir.path().join("backups");
    let events = main.join("etcd-events");
    let servers = [TestEtcd::start(&binaries), TestEtcd::start(&binaries)];
    for _ in 0..2 {
        for (server, repository) in servers.iter().zip([&main, &events]) {
            let output = backup_once(server, repository, &[]);
            assert!(output.status.success(), "{}", told(&output));
            assert!(!told(&output).contains("cluster ID"), "{}", told(&output));
        }
    }
    assert_eq!(names(&events, "backup").len(), 2);
    // The nested repository is listed with the main one, not as a foreign entry.
    let etcds: Vec<_> = list(&main)
        .iter()
        .map(|line| line["etcd"].as_str().map(String::from))
        .collect();
    let events = || Some("events".to_string());
    assert_eq!(etcds, [None, None, events(), events()]);
}

#[rstest]
#[case::memory(None, true)]
#[case::an_overlay_over_memory(Some("disk"), true)]
#[case::an_overlay_over_a_disk(Some("."), false)]
fn backups_that_a_restart_of_the_machine_would_lose_are_reported(
    #[case] below_overlay: Option<&str>,
    #[case] is_lost: bool,
) {
    let Some(binaries) = require_default() else {
        return;
    };
    // Avoid the default temporary directory, which may itself be in memory.
    let dir = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let Some(memory) = SmallDisk::mount(dir.path(), 64) else {
        return;
    };
    let mut place = memory.0.clone();
    let mut overlay = None;
    if let Some(below) = below_overlay {
        let above = dir.path().join(below);
        for name in ["lower", "upper", "work"] {
            std::fs::create_dir(above.join(name)).unwrap();
        }
        place = dir.path().join("merged");
        std::fs::create_dir(&place).unwrap();
        let of = |name: &str| format!("{name}dir={}", above.join(name).display());
        let options = ["lower", "upper", "work"].map(of).join(",");
        let mount = ["-t", "overlay", "overlay", "-o", &options, text(&place)];
        let mounted = Command::new("mount").args(mount).status().unwrap();
        assert!(mounted.success());
        overlay = Some(SmallDisk(place.clone()));
    }
    let server = TestEtcd::start(&binaries);
    let repository = place.join("backups");
    let output = backup_once(&server, &repository, &[]);
    assert!(output.status.success(), "{}", told(&output));
    let name = names(&repository, "backup").remove(0);
    let record = std::fs::read_to_string(repository.join(name).join("backup.json")).unwrap();
    assert_eq!(
        record.contains("is on an in-memory filesystem"),
        is_lost,
        "{record}"
    );
    let agent = BackupServerProcess::start(&server, &repository, &["--schedule", "@every 1s"]);
    agent.wait_for("backup completed");
    let metric = format!("etcd_lifeboat_backups_in_memory {}", u8::from(is_lost));
    wait_until(&metric, || {
        agent.get("/metrics").1.contains(&metric).then_some(())
    });
    drop(agent);
    drop(overlay);
}
