//! Tests `space --free` with concurrent activity: snapshot readers, watches and other alarms.

use super::{FREE, free, full_cluster, interrupted, space, takes_writes};
use crate::support::full_etcd::{KEYS, QUOTA_MIB, fill_up, key, quota};
use crate::support::node::{SmallDisk, backup_once, told, wait_until};
use etcd_client::{ConnectionConfig, MemberClient, SnapshotStream};
use rstest::rstest;
use tempfile::TempDir;
use test_support::etcd_binaries::{EtcdMinorVersion, require, require_default};
use test_support::etcd_server::{PreparedMember, TestEtcd, TestEtcdOptions};
use tokio::runtime::{Builder, Runtime};

/// A snapshot reader that stalls until it is dropped.
struct OpenSnapshot {
    _stream: SnapshotStream,
    _runtime: Runtime,
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

async fn member(server: &TestEtcd) -> MemberClient {
    let connection = ConnectionConfig {
        endpoint: server.endpoint.clone(),
        ..ConnectionConfig::default()
    };
    MemberClient::connect(&connection).await.unwrap()
}

fn open_snapshot(server: &TestEtcd) -> OpenSnapshot {
    let runtime = runtime();
    let stream = runtime.block_on(async {
        let mut stream = member(server).await.snapshot().await.unwrap();
        assert!(stream.next().await.unwrap().is_some());
        stream
    });
    OpenSnapshot {
        _stream: stream,
        _runtime: runtime,
    }
}

#[test]
fn etcd_answers_while_another_program_reads_a_snapshot() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start_with(&binaries, &quota(QUOTA_MIB));
    let dir = TempDir::new().unwrap();
    fill_up(&server, KEYS);
    let snapshot = open_snapshot(&server);
    let command = space(&server, dir.path(), &FREE);
    let (has_waited, log) = interrupted(
        command,
        |line| line.contains("is reading a snapshot from it"),
        |_| {
            server.etcdctl_ok(&["get", "x"]);
            drop(snapshot);
        },
    );
    assert!(has_waited && log.contains("exit status: 0"), "{log}");
    assert!(takes_writes(&server));
}

#[rstest]
fn slow_defragmentation_is_awaited_and_not_reported_as_dead(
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
    let servers = full_cluster(&binaries);
    let dir = TempDir::new().unwrap();
    let snapshot = open_snapshot(&servers[1]);
    std::thread::scope(|scope| {
        // Defragmentation waits for the snapshot, and the member serves no reads in the meantime.
        let other = scope.spawn(|| {
            servers[1].etcdctl(&["--dial-timeout=60s", "--command-timeout=60s", "defrag"]);
        });
        // On a busy machine, the read below can time out before etcd has received the request.
        wait_until("the defragmentation request", || {
            let log = std::fs::read_to_string(servers[1].dir().join("log")).unwrap();
            // etcd 3.4 uses the second wording.
            (log.contains("starting defragment") || log.contains("starting to defragment"))
                .then_some(())
        });
        let is_standing = || {
            let read = ["--command-timeout=1s", "get", "x", "--consistency=s"];
            !servers[1].etcdctl(&read).status.success()
        };
        wait_until("the defragmentation", || is_standing().then_some(()));
        // Check from another node and from the member's own node.
        for server in &servers[..2] {
            let output = space(server, dir.path(), &[]).output().unwrap();
            let shown = told(&output);
            // The plan's leadership transfer step uses the same words.
            let state = shown.replace("current leader is being defragmented", "");
            assert!(state.contains("is being defragmented"), "{shown}");
            assert!(!shown.contains("remove it"), "{shown}");
        }
        let command = space(&servers[0], dir.path(), &FREE);
        let (has_waited, log) = interrupted(
            command,
            |line| line.contains("waiting for a temporary condition to clear"),
            |_| drop(snapshot),
        );
        assert!(has_waited && log.contains("exit status: 0"), "{log}");
        other.join().unwrap();
    });
    assert!(servers.iter().all(takes_writes));
}

#[test]
fn a_member_that_tells_a_wrong_address_is_not_called_dead() {
    let Some(binaries) = require_default() else {
        return;
    };
    // Like etcd's default, http://localhost:2379, on three machines, this makes each member query
    // itself.
    let mut members = [(); 3].map(|()| PreparedMember::with(&binaries, &quota(QUOTA_MIB)));
    let urls = members
        .each_ref()
        .map(|member| format!("{}={}", member.name(), member.peer_url()));
    let address = members[0].endpoint().to_string();
    for member in &mut members {
        member.flag(&format!("--initial-cluster={}", urls.join(",")));
        member.flag(&format!("--advertise-client-urls={address}"));
    }
    let servers = PreparedMember::start(members.into());
    fill_up(&servers[0], KEYS);
    let dir = TempDir::new().unwrap();
    let output = free(&servers[0], dir.path());
    let log = told(&output);
    assert_eq!(output.status.code(), Some(1), "{log}");
    assert!(log.contains("--advertise-client-urls"), "{log}");
    assert!(!log.contains("remove it from the cluster"), "{log}");
}

#[test]
fn a_disk_that_becomes_full_is_named_with_what_to_do() {
    let Some(binaries) = require(EtcdMinorVersion(3, 6)) else {
        return;
    };
    let dir = TempDir::new().unwrap();
    let Some(disk) = SmallDisk::mount(dir.path(), 400) else {
        return;
    };
    let small = TestEtcdOptions {
        disk: Some(disk.0.clone()),
        ..quota(QUOTA_MIB)
    };
    let mut members = [quota(QUOTA_MIB), small, quota(QUOTA_MIB)]
        .map(|options| PreparedMember::with(&binaries, &options));
    let urls = members
        .each_ref()
        .map(|member| format!("{}={}", member.name(), member.peer_url()));
    for member in &mut members {
        member.flag(&format!("--initial-cluster={}", urls.join(",")));
    }
    let mut servers = PreparedMember::start(members.into());
    // 10 MiB are live.
    fill_up(&servers[0], 40);
    // This member may not have written all of it yet.
    servers[1].etcdctl_ok(&["get", "x"]);
    servers[1].client().force_commit();
    let room = rustix::fs::statvfs(&disk.0).unwrap();
    let filler = (room.f_bavail * room.f_frsize) as usize - (5 << 20);
    std::fs::write(disk.0.join("filler"), vec![1; filler]).unwrap();
    let output = free(&servers[0], dir.path());
    let log = told(&output);
    assert_eq!(output.status.code(), Some(1), "{log}");
    assert!(
        log.contains("Free up space on that disk, restart the member"),
        "{log}"
    );
    std::fs::remove_file(disk.0.join("filler")).unwrap();
    servers[1].crash();
    servers[1].restart(&binaries);
    let output = free(&servers[0], dir.path());
    assert!(output.status.success(), "{}", told(&output));
    assert!(servers.iter().all(takes_writes));
}

#[rstest]
fn a_client_that_goes_on_with_its_watch_gets_the_newest_deletion(
    #[values(EtcdMinorVersion(3, 4), EtcdMinorVersion(3, 5), EtcdMinorVersion(3, 6))]
    version: EtcdMinorVersion,
) {
    let Some(binaries) = require(version) else {
        return;
    };
    let server = TestEtcd::start_with(&binaries, &quota(QUOTA_MIB));
    let dir = TempDir::new().unwrap();
    fill_up(&server, KEYS);
    server.client().delete(&key(1), b"");
    let (_, revision) = server.client().member_id_and_revision();
    let output = free(&server, dir.path());
    assert!(output.status.success(), "{}", told(&output));
    let is_told = runtime().block_on(async {
        let member = member(&server).await;
        member.has_only_deletions(revision - 1, revision).await
    });
    assert!(is_told.unwrap());
}

#[test]
fn a_backup_from_an_earlier_alarm_is_not_enough() {
    let Some(binaries) = require_default() else {
        return;
    };
    let dir = TempDir::new().unwrap();
    let Some(disk) = SmallDisk::mount(dir.path(), 40) else {
        return;
    };
    let server = TestEtcd::start_with(&binaries, &quota(QUOTA_MIB));
    fill_up(&server, KEYS);
    let output = backup_once(&server, &disk.0.join("backups"), &[]);
    assert!(output.status.success(), "{}", told(&output));
    // Free space manually, then fill etcd again.
    let (_, revision) = server.client().member_id_and_revision();
    server.client().compact(revision);
    server.client().defragment();
    server.etcdctl_ok(&["alarm", "disarm"]);
    fill_up(&server, KEYS);
    let output = free(&server, &disk.0);
    let log = told(&output);
    assert_eq!(output.status.code(), Some(1), "{log}");
    assert!(
        log.contains("cannot take a backup: ") && log.contains("; no changes were made to etcd"),
        "{log}"
    );
    assert!(!takes_writes(&server));
}

#[test]
fn other_alarm_during_the_watch_is_reported_correctly() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start_with(&binaries, &quota(QUOTA_MIB));
    let dir = TempDir::new().unwrap();
    fill_up(&server, KEYS);
    let (id, _) = server.client().member_id_and_revision();
    let command = space(&server, dir.path(), &["--free", "--yes", "--watch-for=1m"]);
    let (_, log) = interrupted(
        command,
        |line| line.contains("is accepting writes; monitoring alarms"),
        |_| server.client().raise_corrupt(id),
    );
    assert!(log.contains("has a CORRUPT alarm"), "{log}");
    assert!(!log.contains("exceeded its quota again"), "{log}");
}
