//! Takes what is new in a backup into the log, and keeps the log in order. All of it is work on a disk that may hang.

use super::directory::ChangeLog;
use super::error::ChangeLogError;
use super::writer::{Reading, Taken};
use crate::change_log::corruption::Stuck;
use crate::directory::Repository;
use crate::directory::names::snapshot_file;
use disk::Disk;
use disk::progress::SharedMonitor;
use disk::regular_file::LocalFile;
use jiff::{SignedDuration, Timestamp};
use policy::metadata::Record;
use rustix::fs::Advice;
use std::io;
use std::time::{Duration, Instant};

/// The step of a run that ends before it takes the snapshot.
const ASK: &str = "ask";

/// Between two merges, a run can take the lock: it looks every 200 ms.
const LET_OTHERS_IN: Duration = Duration::from_millis(500);

/// When the snapshot of a backup was taken.
#[must_use]
pub fn taken_at(record: &Record) -> Timestamp {
    let asked_ms = record.took_ms.get(ASK).copied().unwrap_or_default();
    let asked = SignedDuration::from_millis(i64::try_from(asked_ms).unwrap_or_default());
    record
        .started_at
        .checked_add(asked)
        .unwrap_or(record.started_at)
}

/// Takes what is new in a backup into the log of the same repository.
///
/// # Errors
/// The backup cannot be read, or the log cannot be written.
pub async fn read_backup(
    log: &ChangeLog,
    repository: &Repository,
    (name, record): (&str, &Record),
    reserve_bytes: Option<u64>,
    now: fn() -> Timestamp,
    disk: &Disk,
    monitor: &SharedMonitor,
) -> Result<Taken, ChangeLogError> {
    let log = log.clone();
    let path = repository.root().join(name).join(snapshot_file(name));
    let reading = Reading {
        cluster_id: u64::from_str_radix(&record.member.cluster_id, 16).unwrap_or_default(),
        at: taken_at(record),
    };
    let taking = move |monitor: &SharedMonitor| {
        // The watch is usually ahead of the backups. An older backup has nothing to add, and must not be
        // mistaken for a restored cluster, whichever history it belongs to.
        let newest = log.stored()?.pop();
        if newest.is_some_and(|newest| reading.at < newest.name.until) {
            return Ok(Taken::default());
        }
        let file = LocalFile::open(&path).map_err(io::Error::other);
        let file = file.map_err(ChangeLogError::io("read", &path))?;
        let writer = log.writer(reserve_bytes, now(), monitor.clone())?;
        let staged = writer.stage(&file, &reading);
        // etcd needs that memory for its own files.
        let _ = rustix::fs::fadvise(&file, 0, None, Advice::DontNeed);
        writer.publish(staged?)
    };
    let taken = disk.run_watched("writing the change log", monitor, taking);
    taken.await?
}

/// Merges and removes segments. After `until`, no second merge begins: the next call does the others.
///
/// # Errors
/// The log cannot be read or written.
pub async fn tidy(
    log: &ChangeLog,
    reserve_bytes: Option<u64>,
    now: fn() -> Timestamp,
    until: Instant,
    disk: &Disk,
    monitor: &SharedMonitor,
) -> Result<(), ChangeLogError> {
    let log = log.clone();
    let tidying = move |monitor: &SharedMonitor| {
        let mut stuck = Stuck::default();
        loop {
            let writer = match log.writer(reserve_bytes, now(), monitor.clone()) {
                // A backup needs the space of old changes.
                Err(ChangeLogError::Locked) => break,
                writer => writer?,
            };
            if !writer.tidy_once(&mut stuck)? || Instant::now() >= until {
                break;
            }
            drop(writer);
            std::thread::sleep(LET_OTHERS_IN);
        }
        stuck.reported()
    };
    let tidied = disk.run_watched("merging the change log", monitor, tidying);
    tidied.await?
}
