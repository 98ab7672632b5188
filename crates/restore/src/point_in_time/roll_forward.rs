//! Rolls a copied database forward by applying the change log.

use crate::database::write;
use crate::error::RestoreError;
use crate::point_in_time::roll_back::{earlier_revisions, remove_changes};
use crate::restore_point::RestorePoint;
use crate::source::Source;
use crate::verify::first_problem;
use change_log::{Changes, ChangesError, Database, History, Position};
use disk::durable_file;
use disk::durable_file::SYNCED_EVERY_BYTES;
use disk::progress::Monitor;
use disk::regular_file::LocalFile;
use disk::scratch_file;
use etcd_file::bolt::{Bolt, Rewrite};
use etcd_file::check::Origin;
use etcd_file::later_state::LaterState;
use etcd_file::{Part, ReadAt};
use repository::change_log::ChangeLog;
use repository::directory::Repository;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use text::escape::counted;

/// The TTL for a lease that expired before its TTL could be recorded, at most minutes later. Such
/// leases are short-lived: most hold API server addresses, with a 15 s TTL and a new lease every 10
/// s. Without a lease, their keys would never expire.
const ENDED_LEASE_TTL_S: i64 = 60;

/// A database that has been moved to the recovery point.
pub(crate) struct Later {
    file: LocalFile,
    bytes: u64,
}

impl Later {
    pub(crate) fn data(&self) -> Part<'_> {
        Part::first(&self.file, self.bytes)
    }
}

/// Moves the verified copy of `source` to its recovery point and checks the entire result. Returns
/// `None` if the source has no separate recovery point.
pub(crate) fn later(
    source: &Source,
    copied: &LocalFile,
    (file, path): (&File, &Path),
    scratch_dir: &Path,
    monitor: &dyn Monitor,
) -> Result<Option<Later>, RestoreError> {
    let Some(point) = &source.point else {
        return Ok(None);
    };
    let data = Part::first(copied, source.data_bytes);
    let bytes = match earlier_revisions(source)?.contains(&point.revision) {
        true => remove_changes(point.revision, &data, (file, path), ENDED_LEASE_TTL_S)?,
        false => add_changes(point, &data, (file, path), scratch_dir, monitor)?,
    };
    let later = Later {
        file: LocalFile::open(path)?,
        bytes,
    };
    match first_problem(&later.data(), Origin::Snapshot, path, scratch_dir, monitor)? {
        None => Ok(Some(later)),
        Some(problem) => Err(RestoreError::NotReached {
            revision: point.revision,
            problem: format!("the change log is inconsistent with the backup: {problem}"),
        }),
    }
}

fn not_reached(point: &RestorePoint, problem: &dyn ToString) -> RestoreError {
    RestoreError::NotReached {
        revision: point.revision,
        problem: problem.to_string(),
    }
}

fn of_log(point: &RestorePoint, error: ChangesError) -> RestoreError {
    match error {
        ChangesError::Stopped => RestoreError::Stopped,
        error => not_reached(point, &error),
    }
}

/// Returns the changes that take `database` to `point`, and the history that they come from.
fn changes_to(
    point: &RestorePoint,
    database: &Database<'_>,
    scratch_dir: &Path,
    monitor: &dyn Monitor,
) -> Result<(History<'static>, Changes), RestoreError> {
    let failed = |problem: &dyn ToString| not_reached(point, problem);
    let log = ChangeLog::of(&Repository::open(&point.repository)?);
    let start = Position::end_of(database.revision().map_err(|error| failed(&error))?);
    let stored = log.stored().map_err(|error| failed(&error))?;
    let names = stored.iter().map(|one| &one.name);
    let mut names: Vec<_> = names
        .filter(|name| name.life.number == point.life)
        .collect();
    if names.is_empty() {
        return Err(failed(&"the change log no longer exists"));
    }
    // A segment that ends at `start` only confirms continuity, which the next one can do too.
    names.retain(|name| name.to != start || log.verify(name).is_ok());
    let (history, problems) = log.history_of(names.into_iter());
    monitor.step("changes", 0);
    let scratch = || scratch_file::create_beside(scratch_dir);
    let mut progress = |bytes| monitor.advance(bytes);
    let changes = history.changes(database, point.revision, &scratch, &mut progress);
    let changes = changes.map_err(|error| match (problems.first(), error) {
        // An unreadable segment explains the missing changes.
        (Some(problem), ChangesError::Missing { .. }) => failed(problem),
        (_, error) => of_log(point, error),
    })?;
    Ok((history, changes))
}

/// Reads all changes as a restore would, without writing a database. Returns the ways in which the
/// restored state can differ from the cluster at the recovery point, if the source has one.
pub fn caveats(source: &Source, monitor: &dyn Monitor) -> Result<Vec<String>, RestoreError> {
    let Some(point) = &source.point else {
        return Ok(Vec::new());
    };
    if earlier_revisions(source)?.contains(&point.revision) {
        return Ok(vec![format!(
            "only keys are rolled back to the recovery point. Leases, users and roles are \
             restored unchanged from the snapshot. Keys whose lease is not in the snapshot \
             will expire {ENDED_LEASE_TTL_S}s after the restore"
        )]);
    }
    let failed = |problem: &dyn ToString| not_reached(point, problem);
    let data = source.data();
    let database = Database::open(&data).map_err(|error| failed(&error))?;
    let (history, mut changes) = changes_to(point, &database, &scratch_file::dir(), monitor)?;
    while changes
        .next()
        .map_err(|error| of_log(point, error))?
        .is_some()
    {}
    let mut caveats = vec![
        "the change log records only keys, so etcd users, roles and leases with no attached keys \
         are restored as they were when the backup was taken"
            .to_string(),
    ];
    if !changes.left_out().is_empty() {
        caveats.push(format!(
            "the change log excludes some prefixes ({}), so keys under them are restored as they \
             were when the backup was taken",
            changes.left_out().join(", ")
        ));
    }
    let logged = history.ttls_s(changes.leases());
    let logged = logged.map_err(|error| failed(&error))?;
    let unlogged = || {
        changes
            .leases()
            .iter()
            .filter(|id| !logged.contains_key(id))
    };
    let in_backup = database.leases(unlogged().copied());
    let unknown = unlogged().count() - in_backup.map_err(|error| failed(&error))?.len();
    if unknown > 0 {
        caveats.push(format!(
            "no TTL was recorded for {}. The attached keys will expire {ENDED_LEASE_TTL_S}s after \
             the restore unless their leases are renewed",
            counted(unknown, "lease")
        ));
    }
    Ok(caveats)
}

/// Applies the changes up to `point` to `data`, the database in `file`. Returns its new length.
fn add_changes(
    point: &RestorePoint,
    data: &dyn ReadAt,
    (file, path): (&File, &Path),
    scratch_dir: &Path,
    monitor: &dyn Monitor,
) -> Result<u64, RestoreError> {
    let failed = |problem: &dyn ToString| not_reached(point, problem);
    let database = Database::open(data).map_err(|error| failed(&error))?;
    let (history, mut changes) = changes_to(point, &database, scratch_dir, monitor)?;
    let bolt = Bolt::open(data).map_err(|error| failed(&error))?;
    let mut rewrite = Rewrite::of(&bolt).map_err(|error| failed(&error))?;
    let mut later = LaterState::after(&mut rewrite).map_err(|error| failed(&error))?;
    let mut unsynced_bytes = 0;
    while let Some((key, stored)) = changes.next().map_err(|error| of_log(point, error))? {
        let full = later.push(key, stored).map_err(|error| failed(&error))?;
        let Some(pages) = full else { continue };
        let failed = || RestoreError::io("write", path);
        durable_file::write_at(file, &pages.bytes, pages.offset).map_err(failed())?;
        unsynced_bytes += pages.bytes.len() as u64;
        if unsynced_bytes >= SYNCED_EVERY_BYTES {
            durable_file::sync_data(file).map_err(failed())?;
            unsynced_bytes = 0;
        }
        if monitor.advance(0).is_break() {
            return Err(RestoreError::Stopped);
        }
    }
    let known = history.ttls_s(changes.leases());
    let known = known.map_err(|error| failed(&error))?;
    let ttl_s = |lease: &i64| (*lease, *known.get(lease).unwrap_or(&ENDED_LEASE_TTL_S));
    let leases: BTreeMap<_, _> = changes.leases().iter().map(ttl_s).collect();
    let finished = later.finish(point.revision, &leases);
    let rewritten = finished.and_then(|()| rewrite.finish());
    let rewritten = rewritten.map_err(|error| failed(&error))?;
    write(file, path, &rewritten)?;
    Ok(rewritten.new_bytes)
}
