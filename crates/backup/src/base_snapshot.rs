//! Selects the earlier backup with which a new snapshot shares its unchanged pages.

use super::events::RunEvent;
use disk::direct_read::BTRFS;
use disk::regular_file::LocalFile;
use etcd_client::Status;
use policy::metadata::Level;
use repository::directory::disk_use;
use repository::directory::{Backup, Repository, RepositoryError};
use std::io;
use std::path::Path;

/// The minimum average extent size of a base. Each changed page adds extents, and cloning costs
/// about 20 µs per extent, so a more fragmented base is replaced by a full backup. A change rate of
/// 1% of pages per backup stays within this limit.
const BYTES_PER_PIECE: u64 = 8 << 10;
/// Cloning a file with this many extents takes five seconds.
const MAX_PIECES: usize = 262_144;
/// This many extents are harmless at any file size.
const FEW_PIECES: usize = 4096;
const XFS: i64 = 0x5846_5342;

/// A verified backup of the same member. Its block hashes are intact, and its pages are compared
/// with the new data on disk before they are shared.
pub(crate) struct Base {
    pub(crate) snapshot: LocalFile,
    backup: Backup,
}

impl Base {
    /// Finds the newest readable, verified backup of this member, if the filesystem can share
    /// pages. Backups from before a restore are never used, because the cluster ID differs or the
    /// Raft index restarts. Nothing is therefore shared with etcd's live database.
    ///
    /// `has_room` tells whether a full snapshot fits. If not, even a fragmented base is used.
    pub(crate) fn of(
        repository: &Repository,
        status: &Status,
        has_room: bool,
        on_event: &dyn Fn(RunEvent),
    ) -> Result<Option<Base>, RepositoryError> {
        if !can_share(repository.root()) {
            return Ok(None);
        }
        let cluster_id = format!("{:x}", status.cluster_id);
        let member_id = format!("{:x}", status.member_id);
        for entry in repository.entries()? {
            let Some(backup) = entry.backup() else {
                continue;
            };
            let record = &backup.record;
            let is_same = record.member.cluster_id == cluster_id && record.member.id == member_id;
            if !is_same || !record.verified.contains(&Level::Content) {
                continue;
            }
            let index = record.snapshot.consistent_index.unwrap_or_default();
            if status.applied_index > 0 && index > status.applied_index {
                return Ok(None);
            }
            let name = backup.name();
            match Base::open(backup) {
                Ok(base) if has_room && base.is_in_many_pieces() => {
                    on_event(RunEvent::ManyPieces(name.into()));
                    return Ok(None);
                }
                Ok(base) => return Ok(Some(base)),
                Err(problem) => on_event(RunEvent::UnreadableBase {
                    name: name.into(),
                    problem: problem.to_string(),
                }),
            }
        }
        Ok(None)
    }

    fn open(backup: &Backup) -> io::Result<Base> {
        let snapshot = LocalFile::open(&backup.snapshot()).map_err(io::Error::other)?;
        // Validate the hashes but do not keep them: they take megabytes for a large database.
        backup.block_hashes().map_err(io::Error::other)?;
        Ok(Base {
            snapshot,
            backup: backup.clone(),
        })
    }

    fn is_in_many_pieces(&self) -> bool {
        let most = usize::try_from(self.snapshot.size_bytes() / BYTES_PER_PIECE);
        let most = most.map_or(MAX_PIECES, |most| most.clamp(FEW_PIECES, MAX_PIECES));
        disk_use::has_more_pieces_than(&self.snapshot, most)
    }

    pub(crate) fn name(&self) -> &str {
        self.backup.name()
    }

    /// Reads the backup's `blocks.b3`.
    pub(crate) fn block_hashes(&self) -> io::Result<Vec<u8>> {
        self.backup.block_hashes().map_err(io::Error::other)
    }
}

/// Returns whether the filesystem type supports reflinks. XFS may be formatted without them.
pub(super) fn can_share(dir: &Path) -> bool {
    let found = rustix::fs::statfs(dir).map(|found| found.f_type);
    found.is_ok_and(|found| [BTRFS, XFS].contains(&found))
}
