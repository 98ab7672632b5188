//! Rebuilds a database at its recovery point: forward by applying the change log, or back to an
//! earlier revision that etcd had not compacted yet.

use crate::copy_database::{DatabaseCopy, is_rebuilt};
use crate::error::RestoreError;
use crate::plan::{ensure_space, free_bytes};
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
use etcd_file::bolt::{BoltFile, BoltRewriteOutput, CursorError, PagesToWrite};
use etcd_file::check::DatabaseFileKind;
use etcd_file::mvcc::KeyBucketError;
use etcd_file::roll_forward::{CompactedDatabase, PageSink, RebuildError, RecordsUpTo, defragment};
use etcd_file::{FileAccessError, LengthLimitedFile};
use repository::change_log::ChangeLog;
use repository::directory::Repository;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

/// The TTL for a lease that expired before its TTL could be recorded, at most minutes later. Such
/// leases are short-lived: most hold API server addresses, with a 15 s TTL and a new lease every 10
/// s. Without a lease, their keys would never expire.
pub(super) const EXPIRED_LEASE_TTL_S: i64 = 60;

impl RestoreSource {
    /// Returns the size of the restored database, apart from a few pages for the new cluster. For a
    /// recovery point, this reads the entire snapshot and its changes.
    pub fn restored_bytes(&self, monitor: &dyn ProgressMonitor) -> Result<u64, RestoreError> {
        if !is_rebuilt(self) {
            return Ok(self.data_bytes);
        }
        let rebuilt = rebuild(self, None, &mut |_| Ok(()), &scratch_file::dir(), monitor)?;
        Ok(rebuilt.new_bytes)
    }
}

/// Writes the verified `source` at its recovery point into `copy`, and checks the entire result.
/// Returns the reopened file and its data length, or `None` if `copy` already holds the database.
pub(crate) fn move_to_recovery_point(
    source: &RestoreSource,

    copy: &DatabaseCopy,
    scratch_dir: &Path,
    monitor: &dyn ProgressMonitor,
) -> Result<Option<(RegularFile, u64)>, RestoreError> {
    if !is_rebuilt(source) {
        return Ok(None);
    }
    let (file, path) = (&copy.file, copy.path.as_path());
    let mut unsynced_bytes = 0;
    let mut write = |pages: PagesToWrite| -> Result<(), RebuildError> {
        durable_file::write_at(file, &pages.bytes, pages.offset).map_err(RebuildError::Write)?;
        unsynced_bytes += pages.bytes.len() as u64;
        if unsynced_bytes >= SYNC_INTERVAL_BYTES {
            durable_file::sync_data(file).map_err(RebuildError::Write)?;
            unsynced_bytes = 0;
        }
        if monitor.advance(0).is_break() {
            return Err(FileAccessError::Cancelled.into());
        }
        Ok(())
    };
    let rebuilt = rebuild(source, Some(path), &mut write, scratch_dir, monitor)?;
    // The source was verified in place, before it was read again.
    if source.file.was_modified() {
        return Err(RestoreError::Changed {
            path: source.path.clone(),
        });
    }
    write_rewritten_pages(file, path, &rebuilt)?;
    let moved = RegularFile::open(path)?;
    let data = LengthLimitedFile::new(&moved, rebuilt.new_bytes);
    let origin = DatabaseFileKind::Snapshot;
    let problem = first_database_error(&data, origin, path, scratch_dir, monitor)?;
    match (problem, &source.point) {
        (None, _) => Ok(Some((moved, rebuilt.new_bytes))),
        (Some(problem), Some(point)) => {
            Err(not_reached(point, &RebuildError::Inconsistent(problem)))
        }
        (Some(problem), None) => Err(RestoreError::corrupt(path, problem)),
    }
}

/// Passes the pages of the new database to `sink`, after checking that they fit in `destination`.
fn rebuild(
    source: &RestoreSource,
    destination: Option<&Path>,
    sink: PageSink<'_>,
    scratch_dir: &Path,
    monitor: &dyn ProgressMonitor,
) -> Result<BoltRewriteOutput, RestoreError> {
    let failed = |error| match (error, destination, &source.point) {
        (RebuildError::Write(error), Some(path), _) => RestoreError::io("write", path)(error),
        (RebuildError::Records(KeyBucketError::Cursor(CursorError::Failed(failure))), ..) => {
            RestoreError::from_failure(&source.path, failure)
        }
        (error, _, Some(point)) => not_reached(point, &error),
        (error, _, None) => RestoreError::corrupt(&source.path, error),
    };
    let data = source.data();
    let bolt = BoltFile::open(&data).map_err(RestoreError::corrupt_in(&source.path))?;
    let Some(point) = &source.point else {
        monitor.step("defragment", 0);
        return defragment(&bolt, sink).map_err(failed);
    };
    let mut records = RecordsUpTo {
        bolt: &bolt,
        later: None,
        revision: point.revision,
    };
    let mut ttls = BTreeMap::new();
    if !uncompacted_revisions(source)?.contains(&point.revision) {
        let database = SourceDatabase::open(&data).map_err(|error| not_reached(point, &error))?;
        let (history, changes) = changes_to(point, &database, scratch_dir, monitor)?;
        let logged = history.lease_ttls(changes.leases());
        ttls = logged.map_err(|error| not_reached(point, &error))?;
        for lease in changes.leases() {
            ttls.entry(*lease).or_insert(EXPIRED_LEASE_TTL_S);
        }
        records.later = Some(Box::new(changes));
    }
    // An unchanged key whose lease was already missing from the backup did not expire in etcd either.
    let ended_ttl_s = records.later.is_none().then_some(EXPIRED_LEASE_TTL_S);
    let ttl_s = |lease: i64| ttls.get(&lease).copied().or(ended_ttl_s);
    let scratch = scratch_file::ScratchDir::new(scratch_dir);
    let progress = &mut |bytes| monitor.advance(bytes);
    monitor.step("compact", 0);
    let mut database = CompactedDatabase::new(records, &scratch, progress).map_err(failed)?;
    // The exact size takes another pass, so it is measured only if space could be short.
    if let Some(path) = destination
        && free_bytes(path)? < database.max_bytes()
    {
        let measured = database.write(&ttl_s, &mut |_| Ok(()), progress);
        ensure_space(path, measured.map_err(failed)?.new_bytes)?;
    }
    database.write(&ttl_s, sink, progress).map_err(failed)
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

/// Returns the uncompacted revisions that precede the snapshot's current one.
pub(super) fn uncompacted_revisions(source: &RestoreSource) -> Result<Range<i64>, RestoreError> {
    let damaged = |error: change_log::IngestError| RestoreError::corrupt(&source.path, error);
    let data = source.data();
    let database = SourceDatabase::open(&data).map_err(damaged)?;
    Ok(database.compacted().main().max(1)..database.revision().map_err(damaged)?)
}
