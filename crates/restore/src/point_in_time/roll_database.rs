//! Rolls a copied database forward by applying the change log, or back to an earlier revision that
//! etcd had not compacted yet.

use crate::copy_database::DatabaseCopy;
use crate::error::RestoreError;
use crate::recovery_target::PointInTimeRevision;
use crate::rewrite_database::write_rewritten_pages;
use crate::source::RestoreSource;
use crate::verify::first_database_error;
use change_log::{LogHistory, LogPosition, RollForwardChanges, RollForwardError, SourceDatabase};
use disk::durable_file;
use disk::durable_file::SYNC_INTERVAL_BYTES;
use disk::progress::ProgressMonitor;
use disk::regular_file::RegularFile;
use disk::scratch_file;
use etcd_file::bolt::{BoltFile, BoltRewrite};
use etcd_file::check::DatabaseFileKind;
use etcd_file::roll_forward::{RollForwardWriter, roll_back_to};
use etcd_file::{LengthLimitedFile, ReadAt};
use repository::change_log::ChangeLog;
use repository::directory::Repository;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

/// The TTL for a lease that expired before its TTL could be recorded, at most minutes later. Such
/// leases are short-lived: most hold API server addresses, with a 15 s TTL and a new lease every 10
/// s. Without a lease, their keys would never expire.
pub(super) const EXPIRED_LEASE_TTL_S: i64 = 60;

/// Moves the verified copy of `source` to its recovery point and checks the entire result. Returns
/// the reopened file and its data length, or `None` if the source has no separate recovery point.
pub(crate) fn move_to_recovery_point(
    source: &RestoreSource,
    copied: &RegularFile,
    copy: &DatabaseCopy,
    scratch_dir: &Path,
    monitor: &dyn ProgressMonitor,
) -> Result<Option<(RegularFile, u64)>, RestoreError> {
    let Some(point) = &source.point else {
        return Ok(None);
    };
    let path = &copy.path;
    let data = LengthLimitedFile::new(copied, source.data_bytes);
    let bytes = if uncompacted_revisions(source)?.contains(&point.revision) {
        remove_changes(point.revision, &data, copy)?
    } else {
        add_changes(point, &data, copy, scratch_dir, monitor)?
    };
    let moved = RegularFile::open(path)?;
    let data = LengthLimitedFile::new(&moved, bytes);
    let origin = DatabaseFileKind::Snapshot;
    match first_database_error(&data, origin, path, scratch_dir, monitor)? {
        None => Ok(Some((moved, bytes))),
        Some(problem) => Err(RestoreError::NotReached {
            revision: point.revision,
            problem: format!("the change log is inconsistent with the backup: {problem}"),
        }),
    }
}

pub(super) fn not_reached(point: &PointInTimeRevision, problem: &dyn ToString) -> RestoreError {
    RestoreError::not_reached(point.revision)(problem.to_string())
}

pub(super) fn map_changes_error(
    point: &PointInTimeRevision,
    error: RollForwardError,
) -> RestoreError {
    match error {
        RollForwardError::Stopped => RestoreError::Interrupted,
        error => not_reached(point, &error),
    }
}

/// Returns the changes that take `database` to `point`, and the history that they come from.
pub(super) fn changes_to(
    point: &PointInTimeRevision,
    database: &SourceDatabase<'_>,
    scratch_dir: &Path,
    monitor: &dyn ProgressMonitor,
) -> Result<(LogHistory<'static>, RollForwardChanges), RestoreError> {
    let failed = |problem: &dyn ToString| not_reached(point, problem);
    let log = ChangeLog::for_repository(&Repository::open(&point.repository)?);
    let start = LogPosition::end_of(database.revision().map_err(|error| failed(&error))?);
    let stored = log.list_segments().map_err(|error| failed(&error))?;
    let names = stored.iter().map(|segment| &segment.name);
    let mut names: Vec<_> = names
        .filter(|name| name.incarnation.number == point.incarnation)
        .collect();
    if names.is_empty() {
        return Err(failed(&"the change log no longer exists"));
    }
    // A segment that ends at `start` only confirms continuity, which the next one can do too.
    names.retain(|name| name.to != start || log.verify(name).is_ok());
    let (history, problems) = log.history_from_segments(names.into_iter());
    monitor.step("changes", 0);
    let scratch = || scratch_file::create_with_fallback_dir(scratch_dir);
    let mut progress = |bytes| monitor.advance(bytes);
    let changes = history.changes_up_to(database, point.revision, &scratch, &mut progress);
    let changes = changes.map_err(|error| match (problems.first(), error) {
        // An unreadable segment explains the missing changes.
        (Some(problem), RollForwardError::Missing { .. }) => failed(problem),
        (_, error) => map_changes_error(point, error),
    })?;
    Ok((history, changes))
}

/// Applies the changes up to `point` to `data`, the database in `copy`. Returns its new length.
fn add_changes(
    point: &PointInTimeRevision,
    data: &dyn ReadAt,
    copy: &DatabaseCopy,
    scratch_dir: &Path,
    monitor: &dyn ProgressMonitor,
) -> Result<u64, RestoreError> {
    let failed = |problem: &dyn ToString| not_reached(point, problem);
    let database = SourceDatabase::open(data).map_err(|error| failed(&error))?;
    let (history, mut changes) = changes_to(point, &database, scratch_dir, monitor)?;
    let bolt = BoltFile::open(data).map_err(|error| failed(&error))?;
    let mut rewrite = BoltRewrite::new(&bolt).map_err(|error| failed(&error))?;
    let mut appender = RollForwardWriter::new(&mut rewrite).map_err(|error| failed(&error))?;
    let (file, path) = (&copy.file, &copy.path);
    let mut unsynced_bytes = 0;
    let unreadable = |error| map_changes_error(point, error);
    while let Some((key, stored)) = changes.next().map_err(unreadable)? {
        let full = appender.push(key, stored).map_err(|error| failed(&error))?;
        let Some(pages) = full else { continue };
        let failed = || RestoreError::io("write", path);
        durable_file::write_at(file, &pages.bytes, pages.offset).map_err(failed())?;
        unsynced_bytes += pages.bytes.len() as u64;
        if unsynced_bytes >= SYNC_INTERVAL_BYTES {
            durable_file::sync_data(file).map_err(failed())?;
            unsynced_bytes = 0;
        }
        if monitor.advance(0).is_break() {
            return Err(RestoreError::Interrupted);
        }
    }
    let ttls = history.lease_ttls(changes.leases());
    let ttls = ttls.map_err(|error| failed(&error))?;
    let ttl_s = |lease: &i64| (*lease, *ttls.get(lease).unwrap_or(&EXPIRED_LEASE_TTL_S));
    let leases: BTreeMap<_, _> = changes.leases().iter().map(ttl_s).collect();
    let finished = appender.finish(point.revision, &leases);
    let rewritten = finished.and_then(|()| rewrite.finish());
    let rewritten = rewritten.map_err(|error| failed(&error))?;
    write_rewritten_pages(file, path, &rewritten)?;
    Ok(rewritten.new_bytes)
}

/// Returns the uncompacted revisions that precede the snapshot's current one.
pub(super) fn uncompacted_revisions(source: &RestoreSource) -> Result<Range<i64>, RestoreError> {
    let damaged = |error: change_log::IngestError| RestoreError::corrupt(&source.path, error);
    let data = source.data();
    let database = SourceDatabase::open(&data).map_err(damaged)?;
    Ok(database.compacted().main().max(1)..database.revision().map_err(damaged)?)
}

/// Removes the changes after `revision` from `data`, the database in `copy`. Returns its new
/// length.
fn remove_changes(
    revision: i64,
    data: &dyn ReadAt,
    copy: &DatabaseCopy,
) -> Result<u64, RestoreError> {
    let bolt = BoltFile::open(data).map_err(RestoreError::not_reached(revision))?;
    let mut rewrite = BoltRewrite::new(&bolt).map_err(RestoreError::not_reached(revision))?;
    roll_back_to(&bolt, &mut rewrite, revision, EXPIRED_LEASE_TTL_S)
        .map_err(RestoreError::not_reached(revision))?;
    let rewritten = rewrite.finish();
    let rewritten = rewritten.map_err(RestoreError::not_reached(revision))?;
    write_rewritten_pages(&copy.file, &copy.path, &rewritten)?;
    Ok(rewritten.new_bytes)
}
