//! Tests that the change log never fills the disk, and loses history only in a lasting shortage of
//! space.

use crate::change_log::fixture::{
    READINGS, assert_log_intact, database, log_in, noisy_database, observed_in, take, take_later,
};
use repository::change_log::{ChangeLogError, ChangeLogEvent};
use test_support::faulty_disk::{FaultyDisk, FaultyDiskFormat};

#[test]
fn changes_that_would_fill_the_disk_are_refused() {
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Ext4, 64) else {
        return;
    };
    let log = log_in(disk.path());
    take(&log, &noisy_database(5), 5).unwrap();
    disk.leave_free(2);
    // These changes take 3 MiB.
    let refused = take(&log, &noisy_database(200), 10).unwrap_err();
    assert!(
        matches!(refused, ChangeLogError::OverBudget { .. }),
        "{refused}"
    );
    assert_eq!(take(&log, &noisy_database(30), 15).unwrap().gap, None);
}

/// A reserve larger than any disk, which simulates a shortage of space.
const ALL: u64 = u64::MAX / 2;

#[test]
fn a_young_log_has_no_gap_when_the_disk_is_short_of_space_for_a_while() {
    let dir = tempfile::tempdir().unwrap();
    let (log, events) = observed_in(dir.path());
    take(&log, &database(5), 5).unwrap();
    for minute in [10, 15, 20] {
        take_later(&log, &database(minute), minute, minute, ALL).unwrap();
    }
    assert_eq!(log.coverage().unwrap().unwrap().gaps, 0);
    assert_log_intact(&log, 20);
    // A log that starts during a shortage also continues.
    let dir = tempfile::tempdir().unwrap();
    let log = log_in(dir.path());
    for minute in [5, 10, 15] {
        let taken = take_later(&log, &database(minute), minute, minute, ALL).unwrap();
        assert_eq!((taken.gap, taken.is_new_incarnation), (None, false));
    }
    assert_eq!(*events.lock().unwrap(), []);
}

#[test]
fn merges_wait_until_the_disk_has_space_and_never_fill_it() {
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Ext4, 300) else {
        return;
    };
    let log = log_in(disk.path());
    // Not yet merged: the hour is not over.
    for minute in [5, 20, 35, 50] {
        take(&log, &noisy_database(minute * 4), minute).unwrap();
    }
    disk.leave_free(2);
    let segments = || log.list_segments().unwrap().len();
    let before = segments();
    take_later(&log, &noisy_database(201), 70, 70, 90 << 20).unwrap();
    assert_eq!(segments(), before + 1);
    assert!(disk.free_bytes() > 1 << 20);
    disk.free_all();
    take_later(&log, &noisy_database(202), 71, 71, 90 << 20).unwrap();
    assert_eq!(segments(), 3);
}

#[test]
fn restarts_in_a_shortage_cost_no_history() {
    let dir = tempfile::tempdir().unwrap();
    let (log, events) = observed_in(dir.path());
    for hour in 0..30 {
        take(&log, &database(2 * hour + 1), hour * 60).unwrap();
    }
    let before = log.coverage().unwrap().unwrap();
    // A day later, there is still no newer backup. Each restart reads that backup, then the member.
    let (backup_at, now) = (29 * 60, 54 * 60);
    for restart in 0..4 {
        take_later(&log, &database(59), backup_at, now + restart, ALL).unwrap();
        let newest = database(60 + restart);
        take_later(&log, &newest, now + restart, now + restart, ALL).unwrap();
    }
    assert_eq!(log.coverage().unwrap().unwrap().since, before.since);
    assert_eq!(*events.lock().unwrap(), []);
}

#[test]
fn only_a_lasting_shortage_shortens_the_log() {
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Ext4, 64) else {
        return;
    };
    let (log, events) = observed_in(disk.path());
    for minute in READINGS {
        take(&log, &noisy_database(minute), minute).unwrap();
    }
    let before = log.coverage().unwrap().unwrap();
    disk.leave_free(2);
    take(&log, &noisy_database(130), 130).unwrap();
    let now = log.coverage().unwrap().unwrap();
    assert_eq!((now.since, now.gaps), (before.since, 0));
    assert!(now.until > before.until);
    assert_eq!(*events.lock().unwrap(), []);
    // A shortage that lasts for days removes the oldest changes, and is reported.
    for day in 1..5 {
        take(&log, &noisy_database(130 + day), 130 + day * 24 * 60).unwrap();
    }
    let now = log.coverage().unwrap().unwrap();
    assert!(now.since > before.since && now.bytes < before.bytes / 2);
    let events = events.lock().unwrap();
    let since = now.since;
    assert!(
        matches!(events.last(), Some(ChangeLogEvent::Truncated { since: found, .. }) if *found == since),
        "{events:?}"
    );
}
