//! A data directory that is replaced: what it shows of its member, and of the revisions that were reached.

use super::error::RestoreError;
use crate::data_dir_lock::{DB_FILE, SNAP_DIR, is_locked};
use crate::database_facts::read_facts;
use crate::new_cluster::revision_bump::Evidence;
use crate::wal_files::{LogFiles, LogSummary, WAL_DIR};
use disk::regular_file::LocalFile;
use etcd_file::new_cluster::Facts;
use jiff::Timestamp;
use std::path::{Path, PathBuf};

/// A member that does not run, as its own files show it.
#[derive(Debug, Clone)]
pub struct OldMember {
    /// What its database says about itself.
    pub facts: Facts,
    /// The file of that database.
    pub database: PathBuf,
    /// The id of the member, as its log has it.
    pub member_id: Option<u64>,
    /// The id of its cluster, as its log has it.
    pub cluster_id: Option<u64>,
    /// The index of the last entry of the log.
    pub last_index: u64,
    /// The term of that entry.
    pub last_term: u64,
    /// The highest revision that it can have reached: that of the database, and one more for each entry of the log that is not in it,
    /// because an entry makes at most one revision.
    pub revision: i64,
    /// When the log was last written.
    pub written_at: Option<Timestamp>,
}

impl OldMember {
    /// Reads a data directory, and the directory of its log if that is elsewhere.
    ///
    /// # Errors
    /// It has no database that can be read, or etcd runs in it.
    pub fn read(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, RestoreError> {
        if is_locked(data_dir) {
            return Err(RestoreError::EtcdRuns {
                path: data_dir.into(),
            });
        }
        let (old, wal_error) = Self::salvage(data_dir, wal_dir)?;
        wal_error.map_or(Ok(old), Err)
    }

    /// Like [`Self::read`], but ignores a running etcd, and takes what is readable of a damaged WAL.
    /// Also returns what is wrong with the WAL.
    ///
    /// # Errors
    /// It has no database that can be read.
    pub fn salvage(
        data_dir: &Path,
        wal_dir: Option<&Path>,
    ) -> Result<(Self, Option<RestoreError>), RestoreError> {
        let wal_dir = wal_dir_of(data_dir, wal_dir);
        let (mut summary, mut modified) = (LogSummary::default(), None);
        let read = LogFiles::open(&wal_dir).and_then(|log| {
            modified = log.modified;
            let read = log.summarize(&mut summary);
            read.map_err(|error| RestoreError::damaged(&wal_dir, error))
        });
        let (database, facts) = newest_database(data_dir, &summary)?;
        let entries = summary
            .last_index
            .saturating_sub(facts.consistent_index.unwrap_or_default());
        let entries = i64::try_from(entries).unwrap_or(i64::MAX);
        let old = OldMember {
            revision: facts.current_revision.saturating_add(entries),
            facts,
            database,
            member_id: summary.member_id,
            cluster_id: summary.cluster_id,
            last_index: summary.last_index,
            last_term: summary.last_term,
            written_at: modified.and_then(|time| Timestamp::try_from(time).ok()),
        };
        Ok((old, read.err()))
    }

    /// Whether the cluster had removed this member.
    #[must_use]
    pub fn was_removed(&self) -> bool {
        let membership = self.facts.membership.as_ref();
        membership.is_some_and(|all| all.removed.iter().any(|id| Some(*id) == self.member_id))
    }
}

pub(super) fn wal_dir_of(data_dir: &Path, wal_dir: Option<&Path>) -> PathBuf {
    wal_dir.map_or_else(|| data_dir.join(WAL_DIR), Path::to_path_buf)
}

/// After a crash, the newest database can be one that the member had received from the leader but not
/// yet moved into place (etcd-io/etcd: `server/storage/backend.go`).
fn newest_database(data_dir: &Path, log: &LogSummary) -> Result<(PathBuf, Facts), RestoreError> {
    let open = |path: PathBuf| {
        let file = LocalFile::open(&path)?;
        if file.size_bytes() == 0 {
            return Err(RestoreError::damaged(&path, "the file is empty"));
        }
        read_facts(&file, &path).map(|facts| (path, facts))
    };
    let own = open(data_dir.join(DB_FILE))?;
    let newer = log
        .snapshot
        .filter(|index| Some(*index) > own.1.consistent_index);
    let received = newer.map(|index| data_dir.join(format!("{SNAP_DIR}/{index:016x}.snap.db")));
    Ok(received.and_then(|path| open(path).ok()).unwrap_or(own))
}

/// What the data directory that is replaced shows of the revisions that were reached.
///
/// # Errors
/// The directory has no database that can be read, or etcd runs in it.
pub(super) fn evidence(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Evidence, RestoreError> {
    let old = OldMember::read(data_dir, wal_dir)?;
    Ok(Evidence {
        from: format!("data directory {}", data_dir.display()),
        revision: old.revision,
        at: old.written_at,
    })
}
