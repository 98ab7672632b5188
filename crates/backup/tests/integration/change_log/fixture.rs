//! Builds databases that change every minute, and feeds them to a change log.
#![allow(dead_code)]

use change_log::LoggedKeyState;
use disk::progress::NoopMonitor;
use jiff::Timestamp;
use repository::change_log::{
    ChangeLog, ChangeLogError, ChangeLogEvent, IngestSummary, SnapshotClusterAndTime,
};
use repository::directory::Repository;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use test_support::bolt_file::{BoltFileOptions, write};
use test_support::etcd_content::MvccModel;

pub(crate) const CLUSTER: u64 = 7;
pub(crate) const MINUTE_S: i64 = 60;
pub(crate) const PER_MINUTE: i64 = 9;
/// The minutes at which the tests read a database. They span several hours, so some segments are
/// merged.
pub(crate) const READINGS: [i64; 9] = [5, 10, 15, 20, 58, 62, 67, 121, 125];

pub(crate) fn log_in(dir: &Path) -> ChangeLog {
    ChangeLog::for_repository(&Repository::open(dir).unwrap())
}

/// Returns the log and the events that it reports.
pub(crate) fn observed_in(dir: &Path) -> (ChangeLog, Arc<Mutex<Vec<ChangeLogEvent>>>) {
    let events = Arc::new(Mutex::new(Vec::new()));
    let all = events.clone();
    let log = log_in(dir).with_listener(Arc::new(move |event| all.lock().unwrap().push(event)));
    (log, events)
}

pub(crate) fn at(minute: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + minute * MINUTE_S).unwrap()
}

/// Feeds the database of `minute` to the log, with almost no space reserved.
pub(crate) fn take(
    log: &ChangeLog,
    database: &[u8],
    minute: i64,
) -> Result<IngestSummary, ChangeLogError> {
    take_later(log, database, minute, minute, 1)
}

/// Feeds the database of `minute` to the log at minute `now`, keeping `reserve_bytes` free.
pub(crate) fn take_later(
    log: &ChangeLog,
    database: &[u8],
    minute: i64,
    now: i64,
    reserve_bytes: u64,
) -> Result<IngestSummary, ChangeLogError> {
    let reading = SnapshotClusterAndTime {
        cluster_id: CLUSTER,
        at: at(minute),
    };
    let writer = loop {
        match log.writer(Some(reserve_bytes), at(now), Arc::new(NoopMonitor)) {
            // A child that another test has forked also holds the lock until it calls exec.
            Err(ChangeLogError::Locked) => std::thread::sleep(Duration::from_millis(10)),
            writer => break writer?,
        }
    };
    let staged = writer.stage(&database.to_vec(), &reading)?;
    let taken = writer.publish(staged)?;
    writer.maintain()?;
    Ok(taken)
}

/// Returns the store after `minutes`. Each minute changes some keys and deletes one. Compaction
/// retains an hour of history.
pub(crate) fn store(minutes: i64) -> MvccModel {
    let mut store = MvccModel::default();
    for minute in 0..minutes {
        for key in 0..8 {
            store.put(
                format!("/registry/pods/{key}").as_bytes(),
                &[minute as u8; 200],
            );
        }
        store.delete(format!("/registry/pods/{}", minute % 8).as_bytes());
        if minute > 62 && minute % 10 == 9 {
            store.compact(store.revision - 62 * PER_MINUTE);
        }
    }
    store
}

pub(crate) fn database(minutes: i64) -> Vec<u8> {
    write(&store(minutes).database(), &BoltFileOptions::default())
}

/// Asserts that the log is readable and, unless it has gaps, has the changes up to `minute`.
pub(crate) fn assert_log_intact(log: &ChangeLog, minute: i64) {
    let (history, problems) = log.history(None).unwrap();
    assert!(problems.is_empty(), "{problems:?}");
    let reach = log.coverage().unwrap().unwrap();
    for of_minute in [1, minute / 2, minute - 1] {
        let key = format!("/registry/pods/{}", of_minute % 8);
        let deleted = 1 + (of_minute + 1) * PER_MINUTE;
        if reach.gaps == 0 {
            let state = history.state(key.as_bytes(), deleted).unwrap();
            assert_eq!(
                state,
                LoggedKeyState::Deleted { revision: deleted },
                "{of_minute}"
            );
        }
    }
}

/// Returns a database with 16 KiB of incompressible changes per minute.
pub(crate) fn noisy_database(minutes: i64) -> Vec<u8> {
    let mut store = MvccModel::default();
    let mut state = 0x9e37_79b9_7f4a_7c15u64;
    for minute in 0..minutes {
        let mut value = Vec::new();
        while value.len() < 16 << 10 {
            // Marsaglia's xorshift.
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            value.extend_from_slice(&state.to_le_bytes());
        }
        store.put(
            format!("/registry/pods/{}", minute % 1000).as_bytes(),
            &value,
        );
    }
    write(&store.database(), &BoltFileOptions::default())
}
