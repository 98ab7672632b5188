//! Inspects a data directory that a restore replaces, to find its member, its highest revision and
//! whether etcd is still using it.

use super::error::RestoreError;
use crate::rewrite_database::read_database_info;
use crate::wal_files::{WAL_DIR, WalSegmentFiles, WalSummary};
use disk::regular_file::RegularFile;
use etcd_file::new_cluster::DatabaseInfo;
use jiff::Timestamp;
use std::fs::File;
use std::path::{Path, PathBuf};

pub const SNAP_DIR: &str = "member/snap";

/// The path of the database, relative to the data directory.
pub const DB_FILE: &str = "member/snap/db";

/// The state of a stopped member, read from its data directory.
#[derive(Debug, Clone)]
pub struct StoppedMemberState {
    pub facts: DatabaseInfo,
    /// The database file that `facts` was read from.
    pub database: PathBuf,
    /// The member ID in the WAL.
    pub member_id: Option<u64>,
    /// The cluster ID in the WAL.
    pub cluster_id: Option<u64>,
    /// The index of the last WAL entry.
    pub last_index: u64,
    /// The term of the last WAL entry.
    pub last_term: u64,
    /// An upper bound on the member's revision: that of the database plus one for each unapplied
    /// WAL entry, because an entry creates at most one revision.
    pub revision: i64,
    /// When the WAL was last written.
    pub written_at: Option<Timestamp>,
}

impl StoppedMemberState {
    /// Reads a data directory and its WAL, which is in `wal_dir` if given. Fails if etcd is
    /// running.
    pub fn read(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, RestoreError> {
        if is_locked(data_dir) {
            return Err(RestoreError::EtcdRunning {
                path: data_dir.into(),
            });
        }
        let (member, wal_error) = Self::salvage(data_dir, wal_dir)?;
        wal_error.map_or(Ok(member), Err)
    }

    /// Like [`Self::read`], but ignores a running etcd and reads as much of a corrupt WAL as
    /// possible. Also returns the WAL error, if any.
    pub fn salvage(
        data_dir: &Path,
        wal_dir: Option<&Path>,
    ) -> Result<(Self, Option<RestoreError>), RestoreError> {
        let wal_dir = resolve_wal_dir(data_dir, wal_dir);
        let (mut summary, mut modified) = (WalSummary::default(), None);
        let read = WalSegmentFiles::open(&wal_dir).and_then(|log| {
            modified = log.modified;
            let read = log.summarize(&mut summary);
            read.map_err(|error| RestoreError::corrupt(&wal_dir, error))
        });
        let (database, info) = newest_database(data_dir, &summary)?;
        let entries = summary
            .last_index
            .saturating_sub(info.consistent_index.unwrap_or_default());
        let entries = i64::try_from(entries).unwrap_or(i64::MAX);
        let member = StoppedMemberState {
            revision: info.current_revision.saturating_add(entries),
            facts: info,
            database,
            member_id: summary.member_id,
            cluster_id: summary.cluster_id,
            last_index: summary.last_index,
            last_term: summary.last_term,
            written_at: modified.and_then(|time| Timestamp::try_from(time).ok()),
        };
        Ok((member, read.err()))
    }

    /// Returns whether the member had been removed from its cluster.
    pub fn was_removed(&self) -> bool {
        let membership = self.facts.membership.as_ref();
        membership.is_some_and(|all| all.removed.iter().any(|id| Some(*id) == self.member_id))
    }
}

pub(super) fn resolve_wal_dir(data_dir: &Path, wal_dir: Option<&Path>) -> PathBuf {
    wal_dir.map_or_else(|| data_dir.join(WAL_DIR), Path::to_path_buf)
}

/// Opens the member's newest database. After a crash, that can be one received from the leader but
/// not yet moved into place (etcd-io/etcd: `server/storage/backend.go`).
fn newest_database(
    data_dir: &Path,
    log: &WalSummary,
) -> Result<(PathBuf, DatabaseInfo), RestoreError> {
    let open = |path: PathBuf| {
        let file = RegularFile::open(&path)?;
        if file.size_bytes() == 0 {
            return Err(RestoreError::corrupt(&path, "the file is empty"));
        }
        read_database_info(&file, &path).map(|info| (path, info))
    };
    let current = open(data_dir.join(DB_FILE))?;
    let newer = log
        .snapshot
        .filter(|index| Some(*index) > current.1.consistent_index);
    let received = newer.map(|index| data_dir.join(format!("{SNAP_DIR}/{index:016x}.snap.db")));
    Ok(received.and_then(|path| open(path).ok()).unwrap_or(current))
}

/// Returns whether a process holds the lock on the database in `data_dir`.
pub fn is_locked(data_dir: &Path) -> bool {
    let db = File::open(data_dir.join(DB_FILE));
    db.is_ok_and(|db| matches!(db.try_lock_shared(), Err(std::fs::TryLockError::WouldBlock)))
}
