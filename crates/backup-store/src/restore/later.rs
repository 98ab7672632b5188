//! Brings a database that was put in its place to a later moment, with the changes of the change log.

use super::database::write;
use super::error::RestoreError;
use super::point::RestorePoint;
use super::proof::first_problem;
use super::source::Source;
use crate::change_log::ChangeLog;
use crate::disk::durable_file::{self, SYNCED_EVERY_BYTES};
use crate::disk::local_file::LocalFile;
use crate::disk::scratch_file;
use crate::progress::Monitor;
use crate::repository::Repository;
use change_log::{ChangesError, Database};
use etcd_file::bolt::{Bolt, Rewrite};
use etcd_file::check::Origin;
use etcd_file::later_state::LaterState;
use etcd_file::{Part, ReadAt};
use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

/// Of a lease that had ended when the log was read the next time, some minutes later. So its keys would not have stayed much longer: mostly they are the
/// addresses of API servers, which live 15 s and are renewed every 10 s, with a new lease each time. A key without its lease would stay for ever.
const ENDED_LEASE_TTL_S: i64 = 60;

/// A database at a later moment, and its length in bytes.
pub(super) struct Later {
    file: LocalFile,
    bytes: u64,
}

impl Later {
    pub(super) fn data(&self) -> Part<'_> {
        Part::first(&self.file, self.bytes)
    }
}

/// Brings the proven data of a source to the moment that is restored, and checks all of it. `None` if that is the moment of the source.
pub(super) fn later(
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
    let bytes = add_changes(point, &data, (file, path), scratch_dir, monitor)?;
    let later = Later {
        file: LocalFile::open(path)?,
        bytes,
    };
    match first_problem(&later.data(), Origin::Snapshot, path, scratch_dir, monitor)? {
        None => Ok(Some(later)),
        Some(problem) => Err(RestoreError::NotReached {
            revision: point.revision,
            problem: format!("the change log does not fit the backup: {problem}"),
        }),
    }
}

/// Adds the changes up to a moment to a database. `data` is the database in `file`. Returns its new length.
fn add_changes(
    point: &RestorePoint,
    data: &dyn ReadAt,
    (file, path): (&File, &Path),
    scratch_dir: &Path,
    monitor: &dyn Monitor,
) -> Result<u64, RestoreError> {
    let failed = |problem: &dyn ToString| RestoreError::NotReached {
        revision: point.revision,
        problem: problem.to_string(),
    };
    let of_log = |error| match error {
        ChangesError::Stopped => RestoreError::Stopped,
        error => failed(&error),
    };
    let log = ChangeLog::of(&Repository::open(&point.repository)?);
    let life = log.life(point.life).map_err(|error| failed(&error))?;
    let life = life.ok_or_else(|| failed(&"the change log does not exist any more"))?;
    let (history, problems) = log.history(Some(life)).map_err(|error| failed(&error))?;
    let of_damaged_log = |error| match (problems.first(), error) {
        // What is missing was there.
        (Some(problem), ChangesError::Missing { .. }) => failed(problem),
        (_, error) => of_log(error),
    };
    monitor.step("changes", 0);
    let database = Database::open(data).map_err(|error| failed(&error))?;
    let scratch = || scratch_file::create_beside(scratch_dir);
    let mut progress = |bytes| monitor.advance(bytes);
    let changes = history.changes(&database, point.revision, &scratch, &mut progress);
    let mut changes = changes.map_err(of_damaged_log)?;

    let bolt = Bolt::open(data).map_err(|error| failed(&error))?;
    let mut rewrite = Rewrite::of(&bolt).map_err(|error| failed(&error))?;
    let mut later = LaterState::after(&mut rewrite).map_err(|error| failed(&error))?;
    let mut unsynced_bytes = 0;
    while let Some((key, stored)) = changes.next().map_err(of_log)? {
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
