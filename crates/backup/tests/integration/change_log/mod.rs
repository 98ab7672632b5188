//! Tests that the change log on disk survives crashes, a full disk and corruption, and that it
//! agrees with a real etcd about each key's history.

mod fixture;
mod requests;
mod space;
mod watch;

use change_log::LoggedKeyState;
use disk::progress::NoopMonitor;
use fixture::{
    MINUTE_S, PER_MINUTE, READINGS, assert_log_intact, at, database, log_in, noisy_database,
    observed_in, take, take_later,
};
use repository::change_log::{ChangeLog, ChangeLogError, ChangeLogEvent, IngestSummary};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use test_support::bolt_file::{BoltFileOptions, write};
use test_support::etcd_binaries::{VERSIONS, require, require_default};
use test_support::etcd_client::TxnOperation;
use test_support::etcd_content::MvccModel;
use test_support::etcd_server::TestEtcd;
use test_support::faulty_disk::{FaultyDisk, FaultyDiskFormat};

/// Names the directory in which a child process runs all readings while a fault is injected.
const CHILD: &str = "LIFEBOAT_TEST_CHANGE_LOG_IN";

fn readings_in(dir: &Path, variable: &str, fault: &str) -> std::process::Output {
    Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "change_log::the_readings_of_another_process",
            "--ignored",
            "--nocapture",
        ])
        .env(CHILD, dir)
        .env(variable, fault)
        .output()
        .unwrap()
}

#[test]
#[ignore = "helper that other tests run in a separate process"]
fn the_readings_of_another_process() {
    let Some(dir) = std::env::var_os(CHILD) else {
        return;
    };
    let log = log_in(Path::new(&dir));
    for minute in READINGS {
        // A full disk fails one reading; the later ones must still run.
        if let Err(error) = take(&log, &database(minute), minute) {
            println!("failed: {error}");
        }
    }
}

#[test]
fn a_log_that_is_killed_before_any_step_continues_without_a_gap() {
    for step in (1..).step_by(2) {
        let dir = tempfile::tempdir().unwrap();
        let output = readings_in(
            dir.path(),
            "LIFEBOAT_TEST_KILLED_AT_STEP",
            &step.to_string(),
        );
        let (log, events) = observed_in(dir.path());
        let last = log
            .coverage()
            .unwrap()
            .map_or(0, |reach| reach.until.as_second());
        let continues = READINGS
            .into_iter()
            .filter(|minute| 1_800_000_000 + minute * MINUTE_S >= last);
        for minute in continues {
            let taken = take(&log, &database(minute), minute).unwrap();
            assert_eq!(taken.gap, None, "{step}");
        }
        assert_eq!(log.coverage().unwrap().unwrap().gaps, 0, "{step}");
        assert_eq!(*events.lock().unwrap(), [], "{step}");
        assert_log_intact(&log, 125);
        let left = dir.path().join(".changes").read_dir().unwrap().flatten();
        let left = left.filter(|entry| entry.file_name().to_string_lossy().starts_with(".new"));
        assert_eq!(left.count(), 0, "{step}");
        if output.status.success() {
            assert!(step > 60, "{step}");
            return;
        }
    }
}

#[test]
fn full_disk_fails_only_the_current_reading() {
    let mut harmless = 0;
    for step in (2..).step_by(5) {
        let dir = tempfile::tempdir().unwrap();
        let fault = format!("{step}:ENOSPC");
        let output = readings_in(dir.path(), "LIFEBOAT_TEST_FAILS_AT_STEP", &fault);
        assert!(output.status.success(), "{step}");
        let log = log_in(dir.path());
        assert_eq!(take(&log, &database(125), 125).unwrap().gap, None, "{step}");
        assert_log_intact(&log, 125);
        // One optional file takes six steps to write, and failing to write it is not an error.
        harmless = if String::from_utf8_lossy(&output.stdout).contains("failed: ") {
            0
        } else {
            harmless + 1
        };
        if harmless > 2 {
            assert!(step > 60, "{step}");
            return;
        }
    }
}

#[test]
fn corrupt_segment_is_rebuilt_or_becomes_a_gap() {
    let dir = tempfile::tempdir().unwrap();
    let (log, events) = observed_in(dir.path());
    let damaged = || std::mem::take(&mut *events.lock().unwrap()).len();
    for minute in [5, 10] {
        take(&log, &database(minute), minute).unwrap();
    }
    let path = |index: usize| {
        let stored = log.list_segments().unwrap();
        dir.path()
            .join(".changes")
            .join(stored[index].name.to_string())
    };
    let cut = |path: &Path| {
        let bytes = std::fs::read(path).unwrap();
        std::fs::write(path, &bytes[..bytes.len() / 2]).unwrap();
    };
    cut(&path(1));
    let taken = take(&log, &database(15), 15).unwrap();
    assert_eq!((damaged(), taken.gap), (1, None));
    assert_log_intact(&log, 15);
    // etcd has compacted this segment's changes, so they cannot be read again.
    cut(&path(1));
    let taken = take(&log, &database(200), 200).unwrap();
    // The second event reports that the first corrupt segment was removed.
    assert_eq!(damaged(), 2);
    assert!(taken.gap.is_some());
    assert_eq!(log.coverage().unwrap().unwrap().gaps, 1);
    // A corrupt key index is rebuilt.
    for name in ["places", "places.recent"] {
        let _ = std::fs::write(dir.path().join(".changes").join(name), "damaged");
    }
    assert_eq!(take(&log, &database(203), 203).unwrap().gap, None);
}

#[test]
fn excluded_kinds_are_skipped_and_purged() {
    let dir = tempfile::tempdir().unwrap();
    let log = log_in(dir.path());
    let database = |minutes: i64| {
        let mut store = MvccModel::default();
        for minute in 0..minutes {
            for key in ["/registry/pods/a", "/registry/secrets/a"] {
                store.put(key.as_bytes(), &minute.to_le_bytes());
            }
        }
        write(&store.database(), &BoltFileOptions::default())
    };
    let knows = |kind: &str, minute: i64| {
        let (history, _) = log.history(None).unwrap();
        let key = format!("/registry/{kind}/a");
        let state = history.state(key.as_bytes(), 1 + 2 * minute).unwrap();
        !matches!(state, LoggedKeyState::Unknown)
    };
    take(&log, &database(5), 5).unwrap();
    assert!(knows("secrets", 4) && knows("pods", 4));
    let secrets = vec!["/registry/secrets/".to_string()];
    let without = log.clone().with_excluded_prefixes(Some(secrets));
    take(&without, &database(10), 10).unwrap();
    assert!(!knows("secrets", 8) && knows("pods", 8));
    // A server that cannot reach the API server yet keeps the previous exclusions.
    take(&log, &database(15), 15).unwrap();
    assert!(!knows("secrets", 13) && knows("pods", 13));
    // After two days, the segments of a day are merged.
    let later = 3 * 24 * 60;
    take(&without, &database(later), later).unwrap();
    assert!(!knows("secrets", 4) && knows("pods", 4));
    let with_all = log.clone().with_excluded_prefixes(Some(Vec::new()));
    take(&with_all, &database(later + 5), later + 5).unwrap();
    assert!(knows("secrets", later + 3) && knows("pods", later + 3));
}

/// An earlier state can be a slow snapshot that a later reading has overtaken, or the newest
/// backup, which is read again after a restart.
#[test]
fn earlier_state_is_ignored_and_reset_starts_an_incarnation() {
    let dir = tempfile::tempdir().unwrap();
    let log = log_in(dir.path());
    for minute in [5, 10, 15] {
        take(&log, &database(minute), minute).unwrap();
    }
    let before = log.list_segments().unwrap();
    // The clock of the node does not matter.
    for (minute, at) in [(3, 3), (7, 20), (12, 1), (15, 15)] {
        assert_eq!(
            take(&log, &database(minute), at).unwrap(),
            IngestSummary::default()
        );
    }
    assert_eq!(log.list_segments().unwrap(), before);
    let mut emptied = MvccModel::default();
    for _ in 0..20 {
        emptied.put(b"other", b"value");
    }
    let emptied = write(&emptied.database(), &BoltFileOptions::default());
    assert!(take(&log, &emptied, 16).unwrap().is_new_incarnation);
    assert_eq!(log.list_segments().unwrap().len(), before.len() + 1);
}

#[test]
fn one_process_writes() {
    let dir = tempfile::tempdir().unwrap();
    let log = log_in(dir.path());
    let _writer = log.writer(None, at(0), Arc::new(NoopMonitor)).unwrap();
    assert!(matches!(
        log.writer(None, at(0), Arc::new(NoopMonitor)),
        Err(ChangeLogError::Locked)
    ));
}

#[test]
fn new_changes_do_not_wait_for_a_merge() {
    /// Logs new changes whenever the merge has written a block.
    struct DuringMerge(repository::change_log::ChangeLog);
    impl disk::progress::ProgressMonitor for DuringMerge {
        fn step(&self, _: &'static str, _: u64) {}
        fn advance(&self, _: u64) -> std::ops::ControlFlow<()> {
            take(&self.0, &database(70), 70).unwrap();
            std::ops::ControlFlow::Continue(())
        }
    }
    let dir = tempfile::tempdir().unwrap();
    let log = log_in(dir.path());
    for minute in [5, 10, 65] {
        let writer = log
            .writer(Some(1), at(minute), Arc::new(NoopMonitor))
            .unwrap();
        let origin = repository::change_log::SnapshotClusterAndTime {
            cluster_id: 7,
            at: at(minute),
        };
        writer
            .publish(writer.stage(&database(minute), &origin).unwrap())
            .unwrap();
    }
    log.writer(Some(1), at(65), Arc::new(DuringMerge(log.clone())))
        .unwrap()
        .maintain()
        .unwrap();
    assert_eq!(log.list_segments().unwrap().len(), 3);
    assert_log_intact(&log, 70);
}

/// Drops a file from the page cache, so that the next read goes to the disk.
fn forget_cached(file: &Path) {
    let file = std::fs::File::open(file).unwrap();
    file.sync_all().unwrap();
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
}

/// Corrupts a segment on the device. Reads then fail, because btrfs detects the checksum mismatch.
fn damage(disk: &FaultyDisk, segment: &Path, from_block: usize) {
    disk.sync();
    assert!(disk.corrupt(segment, from_block, 1) > 0);
    forget_cached(segment);
    assert!(std::fs::read(segment).is_err());
}

fn path_of(log: &ChangeLog, dir: &Path, index: usize) -> PathBuf {
    let name = log.list_segments().unwrap()[index].name.to_string();
    dir.join(".changes").join(name)
}

#[test]
fn bad_sector_loses_only_one_segment() {
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Btrfs, 120) else {
        return;
    };
    let (log, events) = observed_in(disk.path());
    for minute in [5, 10, 15] {
        take(&log, &noisy_database(minute), minute).unwrap();
    }
    // The index is at the end.
    let newest = path_of(&log, disk.path(), 2);
    let blocks = newest.metadata().unwrap().len() / 4096;
    damage(&disk, &newest, blocks as usize);
    for minute in [20, 25] {
        take(&log, &noisy_database(minute), minute).unwrap();
    }
    assert_eq!(log.coverage().unwrap().unwrap().gaps, 0);
    // Corruption in a second segment is found when the hour's segments are merged.
    damage(&disk, &path_of(&log, disk.path(), 1), 3);
    // The first corrupt segment is removed an hour after it was found.
    for minute in [70, 75, 85] {
        take(&log, &noisy_database(minute), minute).unwrap();
    }
    assert_eq!(log.coverage().unwrap().unwrap().gaps, 1);
    let (_, problems) = log.history(None).unwrap();
    assert!(problems.is_empty(), "{problems:?}");
    let events = events.lock().unwrap();
    assert!(
        matches!(
            &events[..],
            [
                ChangeLogEvent::Quarantined { segment: one, .. },
                ChangeLogEvent::Quarantined { segment: other, .. },
                ChangeLogEvent::Lost { segment: lost, .. },
            ] if one == lost && other != lost
        ),
        "{events:?}"
    );
}

#[test]
fn temporarily_unreadable_segment_is_reinstated() {
    let dir = tempfile::tempdir().unwrap();
    let (log, events) = observed_in(dir.path());
    for minute in [5, 10, 15] {
        take(&log, &database(minute), minute).unwrap();
    }
    // Once etcd has compacted these changes, only the newest segment has them.
    let newest = path_of(&log, dir.path(), 2);
    let healthy = std::fs::read(&newest).unwrap();
    std::fs::write(&newest, "other data").unwrap();
    assert!(take(&log, &database(90), 90).unwrap().gap.is_some());
    let aside = dir.path().join(".changes").read_dir().unwrap().flatten();
    let mut aside = aside.filter(|one| one.file_name().to_str().unwrap().contains("unreadable"));
    std::fs::write(aside.next().unwrap().path(), healthy).unwrap();
    take(&log, &database(100), 100).unwrap();
    assert!(!newest.exists());
    take(&log, &database(150), 150).unwrap();
    let (history, problems) = log.history(None).unwrap();
    assert!(problems.is_empty(), "{problems:?}");
    let deleted = 1 + 13 * PER_MINUTE;
    let state = history.state(b"/registry/pods/4", deleted).unwrap();
    assert_eq!(state, LoggedKeyState::Deleted { revision: deleted });
    let events = events.lock().unwrap();
    assert!(
        matches!(
            &events[..],
            [
                ChangeLogEvent::Quarantined { .. },
                ChangeLogEvent::Readable { .. }
            ]
        ),
        "{events:?}"
    );
}

#[test]
fn bad_sector_in_the_key_index_loses_nothing() {
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Btrfs, 250) else {
        return;
    };
    let log = log_in(disk.path());
    take(&log, &noisy_database(1000), 5).unwrap();
    // After a rebuild, the first index file has all keys, at 20 bytes each.
    for name in ["places", "places.recent"] {
        std::fs::remove_file(disk.path().join(".changes").join(name)).unwrap();
    }
    take(&log, &noisy_database(1001), 6).unwrap();
    damage(&disk, &disk.path().join(".changes/places"), 2);
    for minute in [10, 15] {
        let taken = take(&log, &noisy_database(1000 + minute), minute).unwrap();
        assert_eq!((taken.gap, taken.is_new_incarnation), (None, false));
    }
}

#[test]
fn unremovable_corrupt_segment_does_not_stop_the_log() {
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Ext4, 64) else {
        return;
    };
    let log = log_in(disk.path());
    for minute in [5, 10] {
        take(&log, &database(minute), minute).unwrap();
    }
    let newest = path_of(&log, disk.path(), 1);
    std::fs::write(&newest, "damaged").unwrap();
    // Not even root can remove an immutable file.
    let chattr = |how: &str| {
        let changed = Command::new("chattr").arg(how).arg(&newest).status();
        assert!(changed.unwrap().success());
    };
    chattr("+i");
    for minute in [15, 20, 70, 75] {
        // The changes are logged, and the failed removal is reported.
        let problem = take(&log, &database(minute), minute).unwrap_err();
        assert!(problem.to_string().contains("cannot remove"), "{problem}");
    }
    chattr("-i");
    take(&log, &database(80), 80).unwrap();
    assert_eq!(log.coverage().unwrap().unwrap().gaps, 0);
    assert_log_intact(&log, 80);
}

#[test]
fn backup_within_a_gap_is_not_a_new_incarnation() {
    let dir = tempfile::tempdir().unwrap();
    let log = log_in(dir.path());
    for minute in [5, 10, 15, 20] {
        take(&log, &database(minute), minute).unwrap();
    }
    std::fs::remove_file(path_of(&log, dir.path(), 2)).unwrap();
    assert_eq!(
        take(&log, &database(12), 21).unwrap(),
        IngestSummary::default()
    );
    let taken = take(&log, &database(25), 25).unwrap();
    assert_eq!((taken.gap, taken.is_new_incarnation), (None, false));
}

/// A backup run shortened the log to free space and then failed. After a restart, the server reads
/// the newest backup again.
#[test]
fn backup_older_than_the_log_is_not_a_new_incarnation() {
    for backup_at in [12, 15] {
        let dir = tempfile::tempdir().unwrap();
        let log = log_in(dir.path());
        for minute in [5, 10, 15, 20] {
            take(&log, &database(minute), minute).unwrap();
        }
        for _ in 0..3 {
            std::fs::remove_file(path_of(&log, dir.path(), 0)).unwrap();
        }
        let again = take_later(&log, &database(backup_at), backup_at, 21, 1);
        assert_eq!(again.unwrap(), IngestSummary::default());
        let taken = take(&log, &database(25), 25).unwrap();
        assert_eq!((taken.gap, taken.is_new_incarnation), (None, false));
        // A member that was restored from that backup is newer than the log.
        assert!(take(&log, &database(12), 30).unwrap().is_new_incarnation);
    }
}

/// Covers transactions, range deletions, leases and compactions.
#[test]
fn the_log_has_what_a_real_etcd_had_at_each_revision() {
    if require_default().is_none() {
        return;
    }
    for version in VERSIONS {
        let Some(binaries) = require(version) else {
            continue;
        };
        let server = TestEtcd::start(&binaries);
        let client = server.client();
        let dir = tempfile::tempdir().unwrap();
        let log = log_in(dir.path());
        let lease = 7;
        client.grant_lease(lease, 3600);
        let key = |number: i64| format!("/registry/pods/{}", number % 20);
        let mut expected = Vec::new();
        for round in 0..12 {
            for number in 0..15 {
                let value = format!("{round}-{number}").into_bytes();
                let put = |key: String, lease| TxnOperation::Put(key.into(), value.clone(), lease);
                let one = put(key(number * 7 + round), 0);
                let other = put(key(number * 7 + round + 1), lease);
                client.transact(vec![one, other]);
            }
            if round % 3 == 2 {
                let (from, to) = ("/registry/pods/1", "/registry/pods/15");
                client.transact(vec![TxnOperation::DeleteRange(from.into(), to.into())]);
            }
            let (_, revision) = client.member_id_and_revision();
            let all = server.etcdctl_ok(&["get", "--prefix", "/registry/"]);
            let lines: Vec<_> = all.lines().collect();
            for number in 0..20 {
                let pair = lines.chunks(2).find(|pair| pair[0] == key(number));
                let value = pair.map_or(String::new(), |pair| pair[1].to_string());
                expected.push((revision, key(number), value));
            }
            let snapshot = std::fs::read(server.snapshot(&format!("{round}.db"), &[])).unwrap();
            let taken = take(&log, &snapshot[..snapshot.len() - 32], round * 5).unwrap();
            assert_eq!((taken.gap, taken.is_new_incarnation), (None, false));
            // Like the API server, compact up to an earlier revision.
            client.compact(revision - 10);
        }
        let (history, problems) = log.history(None).unwrap();
        assert!(problems.is_empty(), "{problems:?}");
        for (revision, key, value) in expected {
            let found = match history.state(key.as_bytes(), revision).unwrap() {
                LoggedKeyState::Exists { stored, .. } => {
                    let stored = stored.unwrap();
                    let value = etcd_file::protobuf_wire::first_field(&stored, 5).unwrap();
                    String::from_utf8(value.to_vec()).unwrap()
                }
                LoggedKeyState::Deleted { .. }
                | LoggedKeyState::NotCreated
                | LoggedKeyState::NotChanged => String::new(),
                LoggedKeyState::Unknown => panic!("{key} at {revision} is unknown"),
            };
            assert_eq!(found, value, "{key} at {revision}, etcd {version}");
        }
    }
}
