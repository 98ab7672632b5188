//! What is restored: one of our backups, a snapshot of any tool, or the database of a member.

use super::error::RestoreError;
use crate::database_facts::read_facts;
use crate::restore_point::RestorePoint;
use disk::regular_file::{LocalFile, read_small};
use etcd_file::membership::StoredMember;
use etcd_file::new_cluster::Facts;
use etcd_file::snapshot_file::{TRAILER_BYTES, Trailer};
use etcd_file::{Part, ReadAt};
use host::control_plane_archive::{read_archive, search_archive};
use policy::metadata::{Level, Record};
use repository::directory::Backup;
use repository::directory::backup::MAX_RECORD_BYTES;
use repository::directory::block_hashes;
use repository::directory::names::{RECORD_FILE, is_archive_file};
use repository::verify::archives::open_snapshot;
use repository::verify::checksums::name_in;
use repository::verify::snapshot::{snapshot_in, unchanged_files};
use ring::digest::{Context, SHA256};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

/// The contents of files, by their paths.
type Files = BTreeMap<String, Vec<u8>>;

/// A snapshot that can be restored. Its content is not proven yet.
pub struct Source {
    pub path: PathBuf,
    pub(super) file: LocalFile,
    /// Length of the database in it, in bytes.
    pub data_bytes: u64,
    /// The SHA-256 at its end.
    pub(super) trailer: Option<[u8; 32]>,
    /// Its record, if it is one of our backups.
    pub record: Option<Record>,
    /// The later moment that is restored with the changes since.
    pub point: Option<RestorePoint>,
    /// The content of `blocks.b3`, if the record says that the content was verified.
    pub(super) hashes: Option<Vec<u8>>,
}

impl Source {
    /// Opens a backup directory, or a file.
    pub fn open(path: &Path) -> Result<Self, RestoreError> {
        let file_path = snapshot_in(path)?;
        let file = open_snapshot(&file_path)?;
        if file.size_bytes() == 0 {
            return Err(RestoreError::damaged(&file_path, "the file is empty"));
        }
        let backup = backup_at(path, &file_path)?;
        let hashes = match &backup {
            Some(backup) => block_hashes(backup, &file)?,
            None => None,
        };
        let file_bytes = file.size_bytes();
        let (data_bytes, trailer) = match Trailer::of(file_bytes) {
            Trailer::Present { data_bytes } => {
                let mut trailer = [0; TRAILER_BYTES as usize];
                file.read_exact_at(&mut trailer, data_bytes)
                    .map_err(RestoreError::io("read", &file_path))?;
                (data_bytes, Some(trailer))
            }
            Trailer::Absent => (file_bytes, None),
            Trailer::Misplaced { odd_bytes } => {
                let problem = format!(
                    "invalid SHA-256 trailer: expected {TRAILER_BYTES} bytes, found \
                     {odd_bytes}; the file is truncated or has extra data at the end"
                );
                return Err(RestoreError::damaged(&file_path, problem));
            }
        };
        Ok(Source {
            path: file_path,
            file,
            data_bytes,
            trailer,
            record: backup.map(|backup| backup.record),
            point: None,
            hashes,
        })
    }

    /// What tells this data at its moment from all other data: the SHA-256 of the source, and of the changes since.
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

    /// What the database says about itself when it is restored.
    ///
    /// # Errors
    /// The database is damaged.
    pub fn facts(&self) -> Result<Facts, RestoreError> {
        let facts = read_facts(&self.data(), &self.path)?;
        Ok(match &self.point {
            None => facts,
            Some(point) => Facts {
                last_record: point.revision,
                current_revision: point.revision,
                ..facts
            },
        })
    }

    /// The members of its cluster, as far as etcd can decode them.
    ///
    /// # Errors
    /// The database is damaged.
    pub fn members(&self) -> Result<Vec<StoredMember>, RestoreError> {
        let facts = read_facts(&self.data(), &self.path)?;
        Ok(facts.membership.map_or_else(Vec::new, |all| all.members))
    }

    /// Files of the archive of the control plane beside it, by their paths without the slash at their beginning. Empty if it has no archive.
    ///
    /// # Errors
    /// The archive is damaged.
    pub fn archived(&self, is_wanted: &dyn Fn(&str) -> bool) -> Result<Files, RestoreError> {
        self.archive(&|path| read_archive(path, is_wanted))
    }

    /// The files of this archive that contain a text.
    ///
    /// # Errors
    /// The archive is damaged.
    pub fn archived_with(&self, text: &str) -> Result<Files, RestoreError> {
        self.archive(&|path| search_archive(path, text))
    }

    fn archive(&self, read: &dyn Fn(&Path) -> io::Result<Files>) -> Result<Files, RestoreError> {
        let (Some(record), Some(dir)) = (&self.record, self.path.parent()) else {
            return Ok(BTreeMap::new());
        };
        let mut names = record.sha256.keys();
        let Some(name) = names.find(|name| is_archive_file(name)) else {
            return Ok(BTreeMap::new());
        };
        let path = dir.join(name);
        read(&path).map_err(RestoreError::io("read", &path))
    }

    /// The database, without the SHA-256 after it.
    pub fn data(&self) -> Part<'_> {
        Part::first(&self.file, self.data_bytes)
    }
}

/// The backup in a directory, after its files beside the snapshot were compared with its record.
fn backup_at(path: &Path, snapshot: &Path) -> Result<Option<Backup>, RestoreError> {
    if !path.is_dir() || path.join(RECORD_FILE).symlink_metadata().is_err() {
        return Ok(None);
    }
    let damaged = |problem| RestoreError::DamagedBackup {
        path: path.into(),
        problem,
    };
    let backup =
        Backup::read(path, &name_in(snapshot)).map_err(|error| damaged(error.to_string()))?;
    unchanged_files(&backup).map_err(|error| damaged(error.to_string()))?;
    Ok(Some(backup))
}

/// The block hashes, if they prove the snapshot: the record knows them, and says that what they are of was verified.
fn block_hashes(backup: &Backup, file: &LocalFile) -> Result<Option<Vec<u8>>, RestoreError> {
    let record = &backup.record;
    if !record.sha256.contains_key(block_hashes::FILE) || !record.verified.contains(&Level::Content)
    {
        return Ok(None);
    }
    let damaged = |problem| RestoreError::DamagedBackup {
        path: backup.path(""),
        problem,
    };
    let max_bytes = block_hashes::max_bytes(file.size_bytes()).saturating_add(MAX_RECORD_BYTES);
    let hashes = read_small(&backup.path(block_hashes::FILE), max_bytes)
        .map_err(|error| damaged(format!("{}: {error}", block_hashes::FILE)))?;
    let total_bytes = block_hashes::Hashes::parse(&hashes)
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
