//! The backup with which a new snapshot shares the pages that did not change.

use super::events::RunEvent;
use disk::direct_read::BTRFS;
use disk::regular_file::LocalFile;
use etcd_client::Status;
use policy::metadata::Level;
use repository::directory::disk_use;
use repository::directory::{Backup, Repository, RepositoryError};
use std::io;
use std::path::Path;

/// Each change of a shared page adds pieces, and a clone of the file takes some 20 µs for each of them. A file that is in more than these is
/// written in one piece, which takes the space of all of it. With 1 % of the pages changed between two backups, the number of pieces stays
/// below that.
const BYTES_PER_PIECE: u64 = 8 << 10;
/// A clone of the file takes five seconds then.
const MAX_PIECES: usize = 262_144;
/// Few pieces do no harm in a file of any size.
const FEW_PIECES: usize = 4096;
const XFS: i64 = 0x5846_5342;

/// A proven backup of the same member. Its hashes are as they were written; its pages are compared, as the disk has them, before they are
/// shared.
pub(crate) struct Base {
    pub(crate) snapshot: LocalFile,
    backup: Backup,
}

impl Base {
    /// The newest proven backup of this member that can be read. `None` where there is none, and where pages cannot be shared. After a
    /// restore the cluster has another id, or its raft index begins again, so nothing is shared with the database that etcd works on.
    ///
    /// `has_room` is whether a whole snapshot fits on the disk. Otherwise pages are shared in any case.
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
        // Whoever needs them reads them again: megabytes, if the database is large.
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

    /// The contents of its `blocks.b3`.
    pub(crate) fn block_hashes(&self) -> io::Result<Vec<u8>> {
        self.backup.block_hashes().map_err(io::Error::other)
    }
}

/// Whether this is a filesystem that can have reflinks. XFS may have been made without them.
pub(super) fn can_share(dir: &Path) -> bool {
    let found = rustix::fs::statfs(dir).map(|found| found.f_type);
    found.is_ok_and(|found| [BTRFS, XFS].contains(&found))
}
