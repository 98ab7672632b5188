//! Tests on-demand backups against real etcd, a misbehaving mock member and small disks.

use crate::support::node;
use crate::support::node::{
    SmallDisk, assert_all_whole, backup_once, command, fill, lifeboat, list, names, text, told,
    wait_until,
};
use rstest::rstest;
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;
use test_support::bolt_file::{BoltFileOptions as FileOptions, with_trailer, write};
use test_support::etcd_binaries::{EtcdMinorVersion, require, require_default};
use test_support::etcd_server::{TestEtcd, TestEtcdOptions};
use test_support::lying_member::{LyingMember, SnapshotMisbehavior};

#[rstest]
fn backup_is_accepted_by_etcd_tools(
    #[values(
        EtcdMinorVersion(3, 4),
        EtcdMinorVersion(3, 5),
        EtcdMinorVersion(3, 6),
        EtcdMinorVersion(3, 7)
    )]
    version: EtcdMinorVersion,
) {
    let Some(binaries) = require(version) else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill(&server, 3);
    let dir = TempDir::new().unwrap();
    let output = backup_once(&server, dir.path(), &["--output", "json"]);
    assert!(output.status.success(), "{}", told(&output));
    let record: Value = serde_json::from_slice(&output.stdout).unwrap();
    let levels = ["trailer", "structure", "content", "member"];
    assert_eq!(record["verified"], serde_json::json!(levels));
    let name = names(dir.path(), "backup").remove(0);
    let snapshot = dir.path().join(&name).join(format!("snapshot_{name}.db"));
    let status = binaries.snapshot_status(&snapshot);
    let status: Value = serde_json::from_slice(&status.stdout).unwrap();
    let hash = format!("{:08x}", status["hash"].as_u64().unwrap());
    assert_eq!(record["snapshot"]["hash"], hash.as_str());
    assert_eq!(record["snapshot"]["revision"], status["revision"]);
    // etcdutl can also restore the snapshot.
    if let Some(etcdutl) = &binaries.etcdutl {
        let restored = dir.path().join("restored");
        let output = Command::new(etcdutl)
            .args([
                "snapshot",
                "restore",
                text(&snapshot),
                "--data-dir",
                text(&restored),
            ])
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", told(&output));
    }
}

#[test]
fn frozen_member_is_reported_and_nothing_is_published() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill(&server, 1);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    server.signal("-STOP");
    let output = backup_once(&server, &repository, &[]);
    server.signal("-CONT");
    assert_eq!(output.status.code(), Some(1));
    let log = told(&output);
    assert!(log.contains(&server.endpoint), "{log}");
    assert_eq!(names(&repository, "backup"), [""; 0]);
    let output = backup_once(&server, &repository, &[]);
    assert!(output.status.success(), "{}", told(&output));
}

/// Estimates how much data a run has written. The file's length may include preallocated space.
fn received_bytes(repository: &Path) -> Option<usize> {
    let snapshot = repository.read_dir().ok()?.flatten().find_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        let name = name.strip_prefix(".partial-")?;
        std::fs::read(entry.path().join(format!("snapshot_{name}.db"))).ok()
    })?;
    Some(snapshot.chunks(4096).filter(|page| page[0] != 0).count() * 4096)
}

#[test]
fn member_failure_mid_stream_is_reported_and_nothing_is_published() {
    let Some(binaries) = require_default() else {
        return;
    };
    for (signal, is_told) in [
        ("-STOP", "for 30s; the member or its disk may be hung"),
        ("-KILL", "without responding"),
    ] {
        let server = TestEtcd::start(&binaries);
        fill(&server, 60);
        let (dir, backup) = wait_until("a member that is frozen in mid-stream", || {
            let dir = TempDir::new().unwrap();
            let mut backup = node::backup_command(&server, dir.path(), &["--output", "json"])
                .stdout(std::process::Stdio::piped())
                .stderr(std::process::Stdio::piped())
                .spawn()
                .unwrap();
            let written = || received_bytes(dir.path()).unwrap_or(0);
            wait_until("the first bytes", || {
                (written() > 0 || backup.try_wait().unwrap().is_some()).then_some(())
            });
            server.signal("-STOP");
            if (1..30 << 20).contains(&written()) {
                return Some((dir, backup));
            }
            // On a busy machine, the member may have sent everything by now.
            server.signal("-CONT");
            let output = backup.wait_with_output().unwrap();
            assert!(output.status.success(), "{}", told(&output));
            None
        });
        server.signal(signal);
        let output = backup.wait_with_output().unwrap();
        let log = told(&output);
        assert_eq!(output.status.code(), Some(1), "{log}");
        assert!(log.contains(is_told), "expected {is_told:?} in {log:?}");
        assert!(list(dir.path()).is_empty());
    }
}

#[test]
fn low_disk_space_is_reported_and_no_backup_is_lost() {
    let Some(binaries) = require_default() else {
        return;
    };
    let dir = TempDir::new().unwrap();
    let Some(disk) = SmallDisk::mount(dir.path(), 128) else {
        return;
    };
    let mount = &disk.0;
    let server = TestEtcd::start(&binaries);
    fill(&server, 10);
    let repository = mount.join("backups");
    assert!(backup_once(&server, &repository, &[]).status.success());
    assert!(backup_once(&server, &repository, &[]).status.success());
    let before = names(&repository, "backup");

    // The database size depends on how etcd batched the writes.
    let newest = repository.join(&before[0]);
    let snapshot = newest.join(format!("snapshot_{}.db", before[0]));
    let used = usize::try_from(snapshot.metadata().unwrap().len()).unwrap();
    // Fill the disk until a run does not fit. The two newest backups are never removed.
    let filler = mount.join("filler");
    let mut mib = 128 - ((2 * used) >> 20);
    while std::fs::write(&filler, vec![1; mib << 20]).is_err() {
        mib -= 1;
    }
    let output = backup_once(&server, &repository, &[]);
    assert_eq!(output.status.code(), Some(1));
    let log = told(&output);
    assert!(log.contains("not enough space on the backup disk"), "{log}");
    assert_eq!(names(&repository, "backup"), before);
    assert_eq!(names(&repository, "partial"), [""; 0]);
    assert_all_whole(&repository);

    std::fs::remove_file(&filler).unwrap();
    // Leave space for two more backups.
    let used = std::fs::metadata(
        repository
            .join(&before[0])
            .join(format!("snapshot_{}.db", before[0])),
    );
    let used = usize::try_from(used.unwrap().len()).unwrap();
    std::fs::write(&filler, vec![1; (126 << 20) - 4 * used]).unwrap();
    let output = backup_once(&server, &repository, &[]);
    assert!(output.status.success(), "{}", told(&output));
    assert_all_whole(&repository);
    // To keep the reserve free, the run removes the oldest backup instead of failing.
    for _ in 0..2 {
        let output = backup_once(&server, &repository, &[]);
        assert!(output.status.success(), "{}", told(&output));
    }
    assert!(!names(&repository, "backup").contains(before.last().unwrap()));
}

#[test]
fn without_quorum_the_snapshot_of_the_member_is_kept_and_recorded_as_such() {
    let Some(binaries) = require_default() else {
        return;
    };
    let mut servers = TestEtcd::start_cluster(&binaries, &TestEtcdOptions::default(), 3);
    fill(&servers[0], 1);
    for other in &mut servers[1..] {
        other.stop();
    }
    let dir = TempDir::new().unwrap();
    let output = backup_once(&servers[0], dir.path(), &["--output", "json"]);
    assert!(output.status.success(), "{}", told(&output));
    let record: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(record["linearized"], false);
    assert!(
        record["warnings"]
            .to_string()
            .contains("cannot reach a quorum"),
        "{record:#}"
    );
    assert_eq!(record["members"].as_array().unwrap().len(), 3);
}

#[test]
fn a_learner_is_refused_with_its_reason() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill(&server, 1);
    let learner = TestEtcd::start_learner(&server);
    let dir = TempDir::new().unwrap();
    let output = backup_once(&learner, dir.path(), &[]);
    assert_eq!(output.status.code(), Some(1));
    assert!(told(&output).contains("is a learner"), "{}", told(&output));
    assert!(backup_once(&server, dir.path(), &[]).status.success());
}

#[test]
fn corrupt_stream_is_diagnosed_and_never_published() {
    let mut store = test_support::etcd_content::MvccModel::default();
    for number in 0..2000u32 {
        store.put(&number.to_be_bytes(), &[7; 100]);
    }
    let database = write(&store.database(), &FileOptions::default());
    let whole = with_trailer(database.clone());
    let mut wrong_trailer = whole.clone();
    *wrong_trailer.last_mut().unwrap() ^= 1;
    let mut damaged = database.clone();
    damaged[8 * 4096] ^= 1;
    let half = database.len() / 2 / 4096 * 4096;
    for (lie, is_told) in [
        (
            SnapshotMisbehavior::None(database.clone()),
            "closed the snapshot stream after",
        ),
        (
            SnapshotMisbehavior::EndsEarly(whole.clone(), half),
            "closed the snapshot stream after",
        ),
        (
            SnapshotMisbehavior::EndsEarly(whole.clone(), half + 32),
            "corrupted in transit",
        ),
        (
            SnapshotMisbehavior::EndsEarly(whole.clone(), 0),
            "closed the snapshot stream after 0 bytes",
        ),
        (
            SnapshotMisbehavior::None(wrong_trailer),
            "corrupted in transit",
        ),
        (
            SnapshotMisbehavior::None(with_trailer(database[..half].to_vec())),
            "database is corrupt",
        ),
        (
            SnapshotMisbehavior::None(with_trailer(damaged)),
            "database is corrupt",
        ),
        (
            SnapshotMisbehavior::Fails(whole.clone(), half),
            "the disk is gone",
        ),
        (
            SnapshotMisbehavior::SendsNothingForEver(whole.clone(), half),
            "The member probably cannot read its own database",
        ),
        (
            SnapshotMisbehavior::IsAhead(whole.clone(), 99_999),
            "but the cluster had already reached revision 99999",
        ),
    ] {
        let member = LyingMember::start(lie);
        let dir = TempDir::new().unwrap();
        let args = [
            "cluster-backup",
            "--backup-dir",
            text(dir.path()),
            "--min-free",
            "1",
            "--endpoints",
            &member.endpoint,
        ];
        let output = lifeboat(&args);
        let log = told(&output);
        assert_eq!(output.status.code(), Some(1), "{is_told}: {log}");
        assert!(log.contains(is_told), "expected {is_told:?} in {log:?}");
        assert!(list(dir.path()).is_empty(), "{is_told}");
    }
}

#[test]
fn a_backup_holds_the_nodes_files_with_owners_modes_and_links() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let config = dir.path().join("config");
    std::fs::create_dir_all(config.join("pki")).unwrap();
    std::fs::write(config.join("pki/ca.key"), "secret").unwrap();
    std::os::unix::fs::symlink("pki/ca.key", config.join("link")).unwrap();
    Command::new("chmod")
        .args(["0640", text(&config.join("pki/ca.key"))])
        .status()
        .unwrap();
    Command::new("mkfifo")
        .arg(config.join("pipe"))
        .status()
        .unwrap();
    let repository = dir.path().join("backups");
    let output = backup_once(
        &server,
        &repository,
        &[
            "--host-root",
            text(dir.path()),
            "--config-dir",
            text(&config),
        ],
    );
    assert!(output.status.success(), "{}", told(&output));
    let name = names(&repository, "backup").remove(0);
    let archive = repository
        .join(&name)
        .join(format!("static_kuberesources_{name}.tar.gz"));
    let back = dir.path().join("back");
    std::fs::create_dir(&back).unwrap();
    let untarred = Command::new("tar")
        .args(["-xpzf", text(&archive), "-C", text(&back)])
        .status()
        .unwrap();
    assert!(untarred.success());
    let listing = |root: &Path| {
        let output = Command::new("find")
            .args([".", "!", "-type", "p", "-printf", "%P %M %U %G %l %s\\n"])
            .current_dir(root)
            .output()
            .unwrap();
        let mut lines: Vec<_> = told(&output).lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    assert_eq!(listing(&back.join("config")), listing(&config));
    let mode = Command::new("stat")
        .args(["-c", "%a", text(&archive)])
        .output()
        .unwrap();
    assert_eq!(told(&mode).trim(), "600");
}

#[test]
fn reading_a_snapshot_back_keeps_to_its_limit() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill(&server, 4);
    // A stall can slow down one stream, but a limit would slow down all of them.
    for attempt in 1.. {
        let dir = TempDir::new().unwrap();
        let flags = ["--output", "json", "--max-bandwidth", "1"];
        let output = backup_once(&server, dir.path(), &flags);
        let record: Value = serde_json::from_slice(&output.stdout).unwrap();
        // Verification is limited to 1 MiB/s. The stream is not limited, and is many times faster.
        let size_bytes = record["snapshot"]["size_bytes"].as_u64().unwrap();
        let limited_ms = size_bytes * 1000 * 9 / 10 / (1 << 20);
        let took_ms = |step: &str| record["took_ms"][step].as_u64().unwrap();
        assert!(took_ms("verify") >= limited_ms, "{record:#}");
        if took_ms("stream") < limited_ms {
            break;
        }
        assert!(attempt < 3, "{record:#}");
    }
}

#[test]
fn a_backup_that_takes_longer_than_a_login_is_compared_with_the_member() {
    let Some(binaries) = require_default() else {
        return;
    };
    let options = TestEtcdOptions {
        flags: vec!["--auth-token-ttl=1".into()],
        ..TestEtcdOptions::default()
    };
    let server = TestEtcd::start_with(&binaries, &options);
    fill(&server, 4);
    server.etcdctl_ok(&["user", "add", "root:secret"]);
    server.etcdctl(&["role", "add", "root"]);
    server.etcdctl_ok(&["user", "grant-role", "root", "root"]);
    server.etcdctl_ok(&["auth", "enable"]);
    let dir = TempDir::new().unwrap();
    let flags = ["--user=root:secret", "--output=json", "--max-bandwidth=1"];
    let output = backup_once(&server, dir.path(), &flags);
    let record: Value = serde_json::from_slice(&output.stdout).unwrap();
    let verified = record["verified"].to_string();
    assert!(verified.contains("member"), "{record:#}");
}

#[test]
fn a_frozen_member_is_a_failed_run_within_seconds_also_with_tls() {
    let Some(server) = TestEtcd::start_default_with_tls() else {
        return;
    };
    let pki = server.pki.clone().unwrap();
    let dir = TempDir::new().unwrap();
    let flags = [
        "--cacert",
        text(&pki.ca),
        "--cert",
        text(&pki.client_cert),
        "--key",
        text(&pki.client_key),
    ];
    server.signal("-STOP");
    let start = std::time::Instant::now();
    let output = backup_once(&server, &dir.path().join("backups"), &flags);
    let took = start.elapsed();
    server.signal("-CONT");
    assert_eq!(output.status.code(), Some(1));
    assert!(
        told(&output).contains("within 5s; the member or its disk may be hung"),
        "{}",
        told(&output)
    );
    // The limit is 5 s; the rest is for a slow machine.
    assert!(took.as_secs() < 25, "{took:?}");
}

#[test]
fn symlinked_config_dir_is_archived_and_outside_links_are_reported() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let (real, config) = (dir.path().join("disk2"), dir.path().join("config"));
    std::fs::create_dir(&real).unwrap();
    std::fs::write(real.join("ca.key"), "secret").unwrap();
    std::os::unix::fs::symlink("ca.key", real.join("inside")).unwrap();
    std::os::unix::fs::symlink("../elsewhere", real.join("outside")).unwrap();
    std::os::unix::fs::symlink("disk2", &config).unwrap();
    let flags = [
        "--host-root",
        text(dir.path()),
        "--config-dir",
        text(&config),
    ];
    let output = backup_once(&server, &repository, &flags);
    assert!(output.status.success(), "{}", told(&output));
    let name = names(&repository, "backup").remove(0);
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
        list.contains("config\n") && list.contains("disk2/ca.key\n"),
        "{list}"
    );
    let said = told(&output);
    assert!(
        said.contains("outside: symlink target ../elsewhere"),
        "{said}"
    );
    assert!(!said.contains("inside: symlink target"), "{said}");
}

#[test]
fn a_backup_that_is_asked_to_stop_ends_by_itself_and_leaves_nothing() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill(&server, 60);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let mut backup = command(&["cluster-backup", "--min-free", "1"])
        .args(["--backup-dir", text(&repository)])
        .args(["--endpoints", &server.endpoint])
        // Verification then takes a minute, so the run cannot finish before a late signal.
        .args(["--max-bandwidth", "1"])
        .spawn()
        .unwrap();
    wait_until("a run", || node::partial_bytes(&repository));
    node::signal("-TERM", &backup.id().to_string());
    let status = backup.wait().unwrap();
    assert_eq!(status.code(), Some(1), "{status}");
    assert_eq!(names(&repository, "partial"), [""; 0]);
}
