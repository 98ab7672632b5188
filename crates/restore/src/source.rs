//! Opens the source of a restore: a backup, a snapshot from any tool, or a member's database.

use super::error::RestoreError;
use crate::recovery_target::PointInTimeRevision;
use crate::rewrite_database::read_database_info;
use change_log::{LogHistory, SourceDatabase};
use disk::regular_file::{RegularFile, read_small};
use etcd_file::membership::StoredMember;
use etcd_file::new_cluster::DatabaseInfo;
use etcd_file::snapshot_trailer::{SnapshotTrailer, TRAILER_BYTES};
use etcd_file::{LengthLimitedFile, ReadAt};
use host::archived_node::ArchivedNode;
use host::control_plane_archive::{read_archive, search_archive};
use policy::metadata::{BackupMetadata, Level};
use repository::directory::block_hashes;
use repository::directory::file_names::{METADATA_FILE, is_archive_file};
use repository::directory::stored_backup::MAX_METADATA_BYTES;
use repository::directory::{StoredBackup, parse_backup_time};
use repository::verify::checksums::parse_backup_name;
use repository::verify::extract_snapshot::open_snapshot;
use repository::verify::snapshot::{find_snapshot_file, verify_additional_files};
use ring::digest::{Context, SHA256};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

/// File contents by path.
type ArchivedFiles = BTreeMap<String, Vec<u8>>;

/// An open snapshot whose content has not been verified yet.
pub struct RestoreSource {
    pub path: PathBuf,
    pub(super) file: RegularFile,
    /// The length of the database, excluding the trailer.
    pub data_bytes: u64,
    /// The SHA-256 at the end of the file.
    pub(super) trailer: Option<[u8; 32]>,
    /// The metadata, if this is an etcd-lifeboat backup.
    pub record: Option<BackupMetadata>,
    /// The recovery point, if it differs from the revision of the snapshot.
    pub point: Option<PointInTimeRevision>,
    /// Whether the restored cluster is meant to replace the one that was backed up.
    pub replaces_parent: bool,
    /// The contents of `blocks.b3`, if the metadata marks the backup as verified.
    pub(super) hashes: Option<Vec<u8>>,
}

impl RestoreSource {
    /// Opens a backup directory, or a file.
    pub fn open(path: &Path) -> Result<Self, RestoreError> {
        let file_path = find_snapshot_file(path)?;
        let file = open_snapshot(&file_path)?;
        if file.size_bytes() == 0 {
            return Err(RestoreError::corrupt(&file_path, "the file is empty"));
        }
        let backup = read_checked_backup(path, &file_path)?;
        let hashes = match &backup {
            Some(backup) => read_trusted_block_hashes(backup, &file)?,
            None => None,
        };
        let file_bytes = file.size_bytes();
        let (data_bytes, trailer) = match SnapshotTrailer::from_file_size(file_bytes) {
            SnapshotTrailer::Present { data_bytes } => {
                let mut trailer = [0; TRAILER_BYTES as usize];
                file.read_exact_at(&mut trailer, data_bytes)
                    .map_err(RestoreError::io("read", &file_path))?;
                (data_bytes, Some(trailer))
            }
            SnapshotTrailer::Absent => (file_bytes, None),
            SnapshotTrailer::Misplaced { trailer_bytes } => {
                let problem = format!(
                    "invalid SHA-256 trailer: expected {TRAILER_BYTES} bytes, found \
                     {trailer_bytes}; the file is truncated or has extra data at the end"
                );
                return Err(RestoreError::corrupt(&file_path, problem));
            }
        };
        Ok(RestoreSource {
            path: file_path,
            file,
            data_bytes,
            trailer,
            record: backup.map(|backup| backup.record),
            point: None,
            replaces_parent: false,
            hashes,
        })
    }

    /// Identifies the restored data by the source's hash, the changes' hash and the recovery point.
    pub(super) fn identity_at(&self, sha256: &[u8; 32], changes: Option<[u8; 32]>) -> [u8; 32] {
        let Some(point) = &self.point else {
            return *sha256;
        };
        let mut identity = *sha256;
        if let Some(changes) = changes {
            let mut hash = Context::new(&SHA256);
            hash.update(&identity);
            hash.update(&changes);
            identity.copy_from_slice(hash.finish().as_ref());
        }
        let revision = point.revision.to_le_bytes();
        for (byte, other) in identity.iter_mut().zip(revision) {
            *byte ^= other;
        }
        identity
    }

    /// Reads the state of the database, with the revision of the recovery point if there is one.
    pub fn facts(&self) -> Result<DatabaseInfo, RestoreError> {
        let mut info = read_database_info(&self.data(), &self.path)?;
        if let Some(point) = &self.point {
            info.last_record = point.revision;
            info.current_revision = point.revision;
        }
        Ok(info)
    }

    /// Returns the name of the source's incarnation, if it has metadata.
    pub(super) fn first_backup(&self) -> Option<String> {
        let name = self.record.as_ref()?.incarnation.clone();
        name.filter(|name| parse_backup_time(name).is_some())
    }

    /// Returns the cluster members that etcd would be able to decode. An etcd 3.5 database does not
    /// always have their names, but the backup's metadata does.
    pub fn members(&self) -> Result<Vec<StoredMember>, RestoreError> {
        let membership = self.facts()?.membership;
        let mut members = membership.map_or_else(Vec::new, |membership| membership.members);
        for member in members.iter_mut().filter(|member| member.name.is_empty()) {
            let mut recorded = self.record.iter().flat_map(|record| &record.members);
            if let Some(recorded) = recorded.find(|one| one.id == format!("{:x}", member.id)) {
                member.name.clone_from(&recorded.name);
            }
        }
        Ok(members)
    }

    /// Reads files from the backup's control-plane archive, if any. Paths have no leading slash.
    pub fn read_archived_files(
        &self,
        filter: &dyn Fn(&str) -> bool,
    ) -> Result<ArchivedFiles, RestoreError> {
        self.archive(&|path| read_archive(path, filter))
    }

    /// Reads the files in the control-plane archive that contain `text`.
    pub fn search_archived_files(&self, text: &str) -> Result<ArchivedFiles, RestoreError> {
        self.archive(&|path| search_archive(path, text))
    }

    /// Loads the control-plane archive, if any, except for files larger than `max_file_bytes`.
    pub fn archived_node(&self, max_file_bytes: u64) -> Result<ArchivedNode, RestoreError> {
        self.archive(&|path| ArchivedNode::load(path, max_file_bytes))
    }

    fn archive<T: Default>(
        &self,
        read: &dyn Fn(&Path) -> io::Result<T>,
    ) -> Result<T, RestoreError> {
        let record = self.record.as_ref();
        let name =
            record.and_then(|record| record.sha256.keys().find(|name| is_archive_file(name)));
        let (Some(name), Some(dir)) = (name, self.path.parent()) else {
            return Ok(T::default());
        };
        let path = dir.join(name);
        read(&path).map_err(RestoreError::io("read", &path))
    }

    /// Returns whether `history` continues this data.
    pub(super) fn is_continued_by(&self, history: &LogHistory<'_>) -> Result<bool, RestoreError> {
        let data = self.data();
        let database = SourceDatabase::open(&data).map_err(RestoreError::corrupt_in(&self.path))?;
        let continues = history.continues(&database);
        continues.map_err(RestoreError::corrupt_in(&self.path))
    }

    /// Returns the database without the SHA-256 trailer.
    pub fn data(&self) -> LengthLimitedFile<'_> {
        LengthLimitedFile::new(&self.file, self.data_bytes)
    }
}

/// Reads the backup at `path`, and checks all files but the snapshot against its metadata.
fn read_checked_backup(path: &Path, snapshot: &Path) -> Result<Option<StoredBackup>, RestoreError> {
    if !path.is_dir() || path.join(METADATA_FILE).symlink_metadata().is_err() {
        return Ok(None);
    }
    let damaged = |problem| RestoreError::CorruptBackup {
        path: path.into(),
        problem,
    };
    let backup = StoredBackup::read(path, &parse_backup_name(snapshot))
        .map_err(|error| damaged(error.to_string()))?;
    verify_additional_files(&backup).map_err(|error| damaged(error.to_string()))?;
    Ok(Some(backup))
}

/// Reads the block hashes, provided that the metadata lists them and marks the content as verified.
fn read_trusted_block_hashes(
    backup: &StoredBackup,
    file: &RegularFile,
) -> Result<Option<Vec<u8>>, RestoreError> {
    let record = &backup.record;
    if !record.sha256.contains_key(block_hashes::FILE) || !record.verified.contains(&Level::Content)
    {
        return Ok(None);
    }
    let damaged = |problem| RestoreError::CorruptBackup {
        path: backup.path(""),
        problem,
    };
    let max_bytes = block_hashes::max_bytes(file.size_bytes()).saturating_add(MAX_METADATA_BYTES);
    let hashes = read_small(&backup.path(block_hashes::FILE), max_bytes)
        .map_err(|error| damaged(format!("{}: {error}", block_hashes::FILE)))?;
    let total_bytes = block_hashes::BlockHashes::parse(&hashes)
        .map_err(|error| damaged(error.to_string()))?
        .total_bytes();
    if total_bytes != file.size_bytes() {
        let found = file.size_bytes();
        return Err(damaged(format!(
            "snapshot size mismatch: found {found} bytes, expected {total_bytes}"
        )));
    }
    Ok(Some(hashes))
}
