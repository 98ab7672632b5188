//! Feeds backups into the change log and runs its maintenance, guarding against a hung disk.

use super::error::ChangeLogError;
use super::segment_files::ChangeLog;
use super::writer::{IngestSummary, SnapshotClusterAndTime};
use crate::change_log::quarantine::StuckSegments;
use crate::directory::Repository;
use crate::directory::file_names::snapshot_file;
use disk::DiskWatchdog;
use disk::progress::SharedMonitor;
use disk::regular_file::RegularFile;
use jiff::{SignedDuration, Timestamp};
use policy::metadata::BackupMetadata;
use std::io;
use std::time::{Duration, Instant};

/// The step of a backup run that precedes the snapshot.
const PRE_SNAPSHOT_STEP: &str = "ask";

/// Lets a backup run, which polls every 200 ms, take the lock between two merges.
const PAUSE_BETWEEN_MERGES: Duration = Duration::from_millis(500);

/// Returns when a backup's snapshot was taken.
#[must_use]
pub fn taken_at(record: &BackupMetadata) -> Timestamp {
    let delay_ms = *record.took_ms.get(PRE_SNAPSHOT_STEP).unwrap_or(&0);
    let delay = SignedDuration::from_millis(i64::try_from(delay_ms).unwrap_or_default());
    record
        .started_at
        .checked_add(delay)
        .unwrap_or(record.started_at)
}

/// Appends a backup's new changes to the change log of the same repository.
pub async fn ingest_backup(
    log: &ChangeLog,
    repository: &Repository,
    (name, record): (&str, &BackupMetadata),
    reserve_bytes: Option<u64>,
    now: fn() -> Timestamp,
    disk: &DiskWatchdog,
    monitor: &SharedMonitor,
) -> Result<IngestSummary, ChangeLogError> {
    let log = log.clone();
    let path = repository.root().join(name).join(snapshot_file(name));
    let origin = SnapshotClusterAndTime {
        cluster_id: u64::from_str_radix(&record.member.cluster_id, 16).unwrap_or_default(),
        at: taken_at(record),
    };
    let ingest = move |monitor: &SharedMonitor| {
        // The watch is usually ahead of the backups. An older backup has nothing to add, and must
        // not be mistaken for a restored cluster, whichever history it belongs to.
        let newest = log.list_segments()?.pop();
        if newest.is_some_and(|newest| origin.at < newest.name.until) {
            return Ok(IngestSummary::default());
        }
        let file = RegularFile::open(&path).map_err(io::Error::other);
        let file = file.map_err(ChangeLogError::io("read", &path))?;
        let writer = log.writer(reserve_bytes, now(), monitor.clone())?;
        let staged = writer.stage(&file, &origin);
        // Leave the page cache to etcd.
        os::storage::evict_from_cache(file.as_file());
        writer.publish(staged?)
    };
    let summary = disk.run_with_progress("writing the change log", monitor, ingest);
    summary.await?
}

/// Merges and removes segments. After `until`, further merges are left to the next call.
pub async fn run_maintenance(
    log: &ChangeLog,
    reserve_bytes: Option<u64>,
    now: fn() -> Timestamp,
    until: Instant,
    disk: &DiskWatchdog,
    monitor: &SharedMonitor,
) -> Result<(), ChangeLogError> {
    let log = log.clone();
    let maintain = move |monitor: &SharedMonitor| {
        let mut stuck = StuckSegments::default();
        loop {
            let writer = match log.writer(reserve_bytes, now(), monitor.clone()) {
                // Yield to a backup run that is reclaiming space from the log.
                Err(ChangeLogError::Locked) => break,
                writer => writer?,
            };
            if !writer.maintain_once(&mut stuck)? || Instant::now() >= until {
                break;
            }
            drop(writer);
            std::thread::sleep(PAUSE_BETWEEN_MERGES);
        }
        stuck.into_result()
    };
    let result = disk.run_with_progress("merging the change log", monitor, maintain);
    result.await?
}
