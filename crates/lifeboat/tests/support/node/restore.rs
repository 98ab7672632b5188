//! Provides helpers that run `restore`, start restored members and populate the change log.

use super::{lifeboat, text, told};
use disk::DiskWatchdog;
use disk::progress::{NoopMonitor, SharedMonitor};
use jiff::Timestamp;
use repository::change_log::{ChangeLog, SnapshotClusterAndTime, ingest_backup};
use repository::directory::Repository;
use serde_json::Value;
use std::path::Path;
use std::sync::Arc;
use test_support::etcd_binaries::EtcdInstallation;
use test_support::etcd_server::{PreparedMember, TestEtcd};

/// Runs `restore` and gives its JSON.
pub(crate) fn restored(args: &[&str]) -> Value {
    let output = lifeboat(&[&["restore", "--output", "json"], args].concat());
    assert!(output.status.success(), "{args:?}: {}", told(&output));
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Runs `restore`, which must refuse, and gives its message.
pub(crate) fn refused(args: &[&str]) -> (i32, String) {
    let output = lifeboat(&[&["restore"], args].concat());
    assert!(!output.status.success(), "{args:?}");
    (output.status.code().unwrap(), told(&output))
}

/// Restores a single member, and starts it.
pub(crate) fn start_restored(
    binaries: &EtcdInstallation,
    snapshot: &str,
    more: &[&str],
) -> (TestEtcd, Value) {
    let member = PreparedMember::new(binaries);
    let data_dir = member.data_dir();
    let own = member.flags();
    let mut flags = vec![snapshot, "--data-dir", text(&data_dir)];
    flags.extend(own.iter().map(String::as_str));
    let result = restored(&[&flags[..], more].concat());
    (PreparedMember::start(vec![member]).remove(0), result)
}

/// Adds the newest backup to the change log, as a backup server does. Returns a time that the log
/// covers.
pub(crate) fn log_backup(repository: &Path) -> String {
    let repository = Repository::open(repository).unwrap();
    let entries = repository.entries().unwrap();
    let newest = entries.iter().max_by_key(|entry| &entry.name).unwrap();
    let backup = (newest.name.as_str(), newest.metadata().unwrap());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let log = ChangeLog::for_repository(&repository);
    let (disk, silent) = (
        DiskWatchdog::default(),
        Arc::new(NoopMonitor) as SharedMonitor,
    );
    let reading = ingest_backup(
        &log,
        &repository,
        backup,
        Some(1),
        Timestamp::now,
        &disk,
        &silent,
    );
    runtime.block_on(reading).unwrap();
    let reach = log.coverage().unwrap().unwrap();
    reach.until.to_string()
}

/// Adds a snapshot to the change log of a repository without backups, as if it was read `minutes`
/// after a fixed time.
pub(crate) fn read_log(repository: &Path, snapshot: &Path, minutes: i64) {
    let log = ChangeLog::for_repository(&Repository::open(repository).unwrap());
    read_log_of(&log, 7, snapshot, minutes);
}

/// Like `read_log`, for the given cluster ID.
pub(crate) fn read_log_of(log: &ChangeLog, cluster_id: u64, snapshot: &Path, minutes: i64) {
    let reading = SnapshotClusterAndTime {
        cluster_id,
        at: Timestamp::from_second(1_800_000_000 + minutes * 60).unwrap(),
    };
    take_into_log(log, snapshot, &reading);
}

pub(crate) fn take_into_log(log: &ChangeLog, snapshot: &Path, reading: &SnapshotClusterAndTime) {
    let snapshot = std::fs::read(snapshot).unwrap();
    let writer = log
        .writer(Some(1), reading.at, Arc::new(NoopMonitor))
        .unwrap();
    let staged = writer.stage(&snapshot[..snapshot.len() - 32].to_vec(), reading);
    writer.publish(staged.unwrap()).unwrap();
    writer.maintain().unwrap();
}

/// A member's HashKV at a revision; 0 is the newest.
pub(crate) fn hash_kv(server: &TestEtcd, revision: i64) -> u64 {
    let revision = revision.to_string();
    let printed = server.etcdctl_ok(&["endpoint", "hashkv", "--rev", &revision, "-w", "json"]);
    let printed: Value = serde_json::from_str(&printed).unwrap();
    printed[0]["HashKV"]["hash"]
        .as_u64()
        .unwrap_or_else(|| panic!("{printed}"))
}

pub(crate) fn revision(server: &TestEtcd) -> i64 {
    server.client().member_id_and_revision().1
}
