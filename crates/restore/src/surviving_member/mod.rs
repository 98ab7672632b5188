//! Recovers the data on a member's disk: its database and the unapplied tail of its WAL.

#[cfg(test)]
mod tests;

use super::error::RestoreError;
use super::plan::{SourceCheckOptions, free_bytes};
use super::source::RestoreSource;
use super::stopped_member_state::{StoppedMemberState, resolve_wal_dir};
use crate::rewrite_database::read_database_info;
use crate::wal_files::WalSegmentFiles;
use crate::wal_replay::replay;
use disk::progress::ProgressMonitor;
use disk::regular_file::RegularFile;
use etcd_file::raft::{WalTail, changes_data};
use std::path::{Path, PathBuf};
use text::escape::size;

/// Space for the WAL segments of the replay and of the member, which have 64 MB each.
const RESERVE_BYTES: u64 = 384 << 20;

/// A member whose database has passed the checks of a restore.
pub struct SurvivingMemberData {
    source: RestoreSource,
    wal_dir: PathBuf,
    pub(super) applied: u64,
    /// The revision of the database alone.
    pub revision: i64,
}

/// The database of a member with its WAL replayed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WalReplayedDatabase {
    pub db: PathBuf,
    pub revision: i64,
    /// The number of WAL entries that were not yet in the database.
    pub replayed_entries: u64,
    /// The number of replayed entries that are not known to be committed.
    pub maybe_unconfirmed_entries: u64,
    /// Why later entries may be missing. `None` if the WAL is intact.
    pub wal_problem: Option<String>,
}

impl SurvivingMemberData {
    /// Checks every page and record of the member's database. The WAL may be corrupt or missing.
    pub fn open(
        data_dir: &Path,
        wal_dir: Option<&Path>,
        checks: SourceCheckOptions,
        monitor: &dyn ProgressMonitor,
    ) -> Result<Self, RestoreError> {
        let (member, _) = StoppedMemberState::salvage(data_dir, wal_dir)?;
        if member.was_removed() {
            let path = data_dir.into();
            return Err(RestoreError::RemovedMember { path });
        }
        let source = RestoreSource::open(&member.database)?;
        let info = checks.without_hash().verify(&source, monitor)?;
        Ok(SurvivingMemberData {
            source,
            wal_dir: resolve_wal_dir(data_dir, wal_dir),
            applied: info.consistent_index.unwrap_or_default(),
            revision: info.current_revision,
        })
    }

    pub fn database(&self) -> &Path {
        &self.source.path
    }

    /// Replays the readable part of the WAL without changing the member's files. `scratch` must not
    /// exist, and is created only if there is something to replay. Only then is `etcd` called for
    /// the path of the node's etcd binary.
    pub fn replay_wal_tail(
        &self,
        scratch: &Path,
        etcd: &dyn Fn() -> Result<PathBuf, RestoreError>,
        monitor: &dyn ProgressMonitor,
    ) -> Result<WalReplayedDatabase, RestoreError> {
        let log = WalSegmentFiles::open(&self.wal_dir)?;
        let segments = log.segments();
        let tail = WalTail::after(&segments, self.applied);
        let mut replayed = WalReplayedDatabase {
            db: self.source.path.clone(),
            revision: self.revision,
            replayed_entries: 0,
            maybe_unconfirmed_entries: 0,
            wal_problem: tail.problem.as_ref().map(ToString::to_string),
        };
        let mut has_changes = false;
        let read = tail.for_each_entry(&mut |entry| has_changes |= changes_data(entry));
        read.map_err(RestoreError::not_replayed)?;
        if has_changes {
            // A member that still runs on this filesystem must not run out of space.
            let needed = self.source.data_bytes.saturating_add(RESERVE_BYTES);
            let free = free_bytes(scratch)?;
            if free < needed {
                let (needed, free) = (size(needed), size(free));
                return Err(RestoreError::not_replayed(format!(
                    "not enough free space in the data directory: {needed} needed, {free} available"
                )));
            }
            let etcd = etcd()?;
            replayed.db = replay(&self.source, &tail, &etcd, scratch, monitor)?;
            let info = read_database_info(&RegularFile::open(&replayed.db)?, &replayed.db)?;
            replayed.revision = info.current_revision;
            replayed.replayed_entries = tail.len();
            replayed.maybe_unconfirmed_entries = tail.uncommitted_count(tail.len());
        }
        Ok(replayed)
    }
}

/// Returns the last term in the WAL, and an upper bound on the revision after replaying the entries
/// past `applied`. Each request creates at most one revision.
pub(super) fn wal_term_and_max_revision(
    wal_dir: &Path,
    (revision, applied): (i64, u64),
) -> Option<(u64, i64)> {
    let log = WalSegmentFiles::open(wal_dir).ok()?;
    let segments = log.segments();
    let (tail, mut requests) = (WalTail::after(&segments, applied), 0);
    let read = tail.for_each_entry(&mut |entry| requests += i64::from(changes_data(entry)));
    read.ok()
        .map(|()| (tail.last_term, revision.saturating_add(requests)))
}
