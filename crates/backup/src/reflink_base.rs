//! Selects the earlier backup with which a new snapshot shares its unchanged pages.

use crate::events::BackupRunEvent;
use disk::regular_file::RegularFile;
use etcd_client::MemberStatus;
use policy::metadata::Level;
use repository::directory::supports_reflinks;
use repository::directory::{Repository, RepositoryError, StoredBackup, disk_usage};
use std::io;

/// The minimum average extent size of a base. Each changed page adds extents, and cloning costs
/// about 20 µs per extent, so a more fragmented base is replaced by a full backup. A change rate of
/// 1% of pages per backup stays within this limit.
const MIN_BYTES_PER_EXTENT: u64 = 8 << 10;
/// Cloning a file with this many extents takes five seconds.
const MAX_EXTENTS: usize = 262_144;
/// This many extents are harmless at any file size.
const MIN_EXTENT_LIMIT: usize = 4096;

/// A verified backup of the same member. Its block hashes are intact, and its pages are compared
/// with the new data on disk before they are shared.
pub(crate) struct BaseSnapshot {
    pub(crate) snapshot: RegularFile,
    backup: StoredBackup,
}

impl BaseSnapshot {
    /// Finds the newest readable, verified backup of this member, if the filesystem can share
    /// pages. Backups from before a restore are never used, because the cluster ID differs or the
    /// Raft index restarts. Nothing is therefore shared with etcd's live database.
    ///
    /// `has_space` tells whether a full snapshot fits. If not, even a fragmented base is used.
    pub(crate) fn find(
        repository: &Repository,
        status: &MemberStatus,
        has_space: bool,
        on_event: &dyn Fn(BackupRunEvent),
    ) -> Result<Option<BaseSnapshot>, RepositoryError> {
        if !supports_reflinks(repository.root()) {
            return Ok(None);
        }
        let cluster_id = format!("{:x}", status.cluster_id);
        let member_id = format!("{:x}", status.member_id);
        for entry in repository.entries()? {
            let Some(backup) = entry.backup() else {
                continue;
            };
            let record = &backup.record;
            let is_same_member =
                record.member.cluster_id == cluster_id && record.member.id == member_id;
            if !is_same_member || !record.verified.contains(&Level::Content) {
                continue;
            }
            let index = record.snapshot.consistent_index.unwrap_or_default();
            if status.applied_index > 0 && index > status.applied_index {
                return Ok(None);
            }
            let name = backup.name();
            match BaseSnapshot::open(backup) {
                Ok(base) if has_space && base.is_too_fragmented() => {
                    on_event(BackupRunEvent::FragmentedBase(name.into()));
                    return Ok(None);
                }
                Ok(base) => return Ok(Some(base)),
                Err(problem) => on_event(BackupRunEvent::UnreadableBase {
                    name: name.into(),
                    problem: problem.to_string(),
                }),
            }
        }
        Ok(None)
    }

    fn open(backup: &StoredBackup) -> io::Result<BaseSnapshot> {
        let snapshot = RegularFile::open(&backup.snapshot()).map_err(io::Error::other)?;
        // Validate the hashes but do not keep them: they take megabytes for a large database.
        backup.block_hashes().map_err(io::Error::other)?;
        Ok(BaseSnapshot {
            snapshot,
            backup: backup.clone(),
        })
    }

    fn is_too_fragmented(&self) -> bool {
        let max_extents = usize::try_from(self.snapshot.size_bytes() / MIN_BYTES_PER_EXTENT);
        let max_extents = max_extents.map_or(MAX_EXTENTS, |max_extents| {
            max_extents.clamp(MIN_EXTENT_LIMIT, MAX_EXTENTS)
        });
        disk_usage::has_more_extents_than(&self.snapshot, max_extents)
    }

    pub(crate) fn name(&self) -> &str {
        self.backup.name()
    }

    pub(crate) fn block_hashes(&self) -> io::Result<Vec<u8>> {
        self.backup.block_hashes().map_err(io::Error::other)
    }
}
