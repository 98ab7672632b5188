//! Tests recovery from the disk of a member that lost quorum, including writes only in its WAL.

use crate::diff::{ChangedKey, KeyspaceDiff};
use crate::error::RestoreError;
use crate::plan::SourceCheckOptions;
use crate::surviving_member::{SurvivingMemberData, WalReplayedDatabase};
use disk::progress::NoopMonitor;
use rstest::rstest;
use std::path::{Path, PathBuf};
use tempfile::TempDir;
use test_support::etcd_binaries::{EtcdInstallation, EtcdMinorVersion, require};
use test_support::etcd_server::{TestEtcd, TestEtcdOptions};

/// Starts three members, crashes one, writes keys, then crashes the rest. Returns one of the last
/// two members and the acknowledged keys.
fn crash_cluster(binaries: &EtcdInstallation) -> (TestEtcd, Vec<Vec<u8>>) {
    // Delay backend commits, so that the writes exist only in the WAL even on a slow machine.
    let options = TestEtcdOptions {
        flags: vec![
            "--backend-batch-interval=1h".into(),
            "--backend-batch-limit=1000000".into(),
        ],
        ..TestEtcdOptions::default()
    };
    let mut members = TestEtcd::start_cluster(binaries, &options, 3);
    members.pop().unwrap().crash();
    let mut survivor = members.pop().unwrap();
    let mut other = members.pop().unwrap();
    // Retry, because the crashed member may have been the leader.
    while !survivor
        .etcdctl(&["put", "key-1", "first"])
        .status
        .success()
    {}
    let client = survivor.client();
    let mut confirmed = Vec::new();
    for number in 0..400u32 {
        let key = format!("key-{}", number % 300).into_bytes();
        client.put(&key, &number.to_le_bytes());
        confirmed.push(key);
        if number == 200 {
            survivor.etcdctl_ok(&["del", "key-7"]);
            survivor.etcdctl_ok(&["compact", "50"]);
        }
    }
    other.crash();
    survivor.crash();
    (survivor, confirmed)
}

fn data_dir(server: &TestEtcd) -> PathBuf {
    server.db().ancestors().nth(3).unwrap().into()
}

fn open_and_replay(
    data_dir: &Path,
    etcd: &Path,
    scratch: &Path,
) -> Result<WalReplayedDatabase, RestoreError> {
    let survivor =
        SurvivingMemberData::open(data_dir, None, SourceCheckOptions::default(), &NoopMonitor)?;
    survivor.replay_wal_tail(scratch, &|| Ok(etcd.into()), &NoopMonitor)
}

fn changes(from: &Path, to: &Path) -> (Vec<ChangedKey>, u64) {
    let difference = KeyspaceDiff::read(from, to, None, &NoopMonitor).unwrap();
    let mut changed = Vec::new();
    let unchanged = difference
        .for_each_change(&mut |key| changed.push(key), &NoopMonitor)
        .unwrap();
    (changed, unchanged)
}

#[rstest]
fn replay_recovers_all_acknowledged_writes(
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
    if !rustix::process::geteuid().is_root() {
        test_support::requirement::skip("a network of its own for etcd needs root");
        return;
    }
    let (server, confirmed) = crash_cluster(&binaries);
    let scratch = TempDir::new_in(server.dir()).unwrap();
    let before = std::fs::read(server.db()).unwrap();
    let replay = scratch.path().join("replay");
    let replayed = open_and_replay(&data_dir(&server), &binaries.etcd, &replay).unwrap();
    println!("{replayed:?}");
    assert!(
        replayed.replayed_entries > 0,
        "the crash left nothing to replay"
    );
    // Compare with the diff's independent replay of the WAL.
    let (changed, unchanged) = changes(&data_dir(&server), &replayed.db);
    assert!(changed.is_empty(), "{changed:?}");
    let mut keys = confirmed;
    keys.sort();
    keys.dedup();
    assert_eq!(unchanged, keys.len() as u64);
    assert_eq!(
        std::fs::read(server.db()).unwrap(),
        before,
        "the old member stays as it is"
    );
    assert_eq!(replayed.wal_problem, None);
}

/// etcd checks permissions when it applies an entry, so a refused write is in the WAL too.
#[rstest]
fn replay_enforces_auth(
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
    if !rustix::process::geteuid().is_root() {
        test_support::requirement::skip("a network of its own for etcd needs root");
        return;
    }
    let options = TestEtcdOptions {
        flags: vec![
            "--backend-batch-interval=1h".into(),
            "--bcrypt-cost=4".into(),
        ],
        ..TestEtcdOptions::default()
    };
    let mut server = TestEtcd::start_with(&binaries, &options);
    server.client().enable_auth("secret");
    let root = "--user=root:secret";
    server.etcdctl_ok(&[root, "user", "add", "guest:secret"]);
    let refused = server.etcdctl(&["--user=guest:secret", "put", "refused", "value"]);
    assert!(!refused.status.success());
    server.etcdctl_ok(&[root, "put", "accepted", "value"]);
    server.crash();
    let scratch = server.dir().join("replay");
    let replayed = open_and_replay(&data_dir(&server), &binaries.etcd, &scratch).unwrap();
    assert!(replayed.replayed_entries > 0);
    assert_eq!(replayed.revision, 2);
}

#[test]
fn replay_reports_etcd_crash_and_corrupt_wal() {
    let Some(binaries) = require(EtcdMinorVersion(3, 6)) else {
        return;
    };
    if !rustix::process::geteuid().is_root() {
        test_support::requirement::skip("a network of its own for etcd needs root");
        return;
    }
    let (server, _) = crash_cluster(&binaries);
    let scratch = TempDir::new_in(server.dir()).unwrap();
    let crashing = scratch.path().join("crashing");
    let script = "#!/bin/sh\necho 'panic: the cause' >&2; seq 100 >&2; exit 2\n";
    std::fs::write(scratch.path().join("script"), script).unwrap();
    // Copy in another process, because a forked child can inherit a writable descriptor.
    let mut install = std::process::Command::new("install");
    let installed = install.arg(scratch.path().join("script")).arg(&crashing);
    assert!(installed.status().unwrap().success());
    let error =
        open_and_replay(&data_dir(&server), &crashing, &scratch.path().join("one")).unwrap_err();
    assert!(error.to_string().ends_with("panic: the cause"), "{error}");
    // Flip a bit in the middle of the WAL.
    let wal = data_dir(&server).join("member/wal");
    let segment = std::fs::read_dir(wal)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let segment = segment
        .filter(|path| path.to_string_lossy().ends_with(".wal"))
        .min()
        .unwrap();
    let mut bytes = std::fs::read(&segment).unwrap();
    bytes[600] ^= 1;
    std::fs::write(&segment, bytes).unwrap();
    let replayed = open_and_replay(
        &data_dir(&server),
        &binaries.etcd,
        &scratch.path().join("two"),
    );
    assert!(replayed.unwrap().wal_problem.is_some());
}
