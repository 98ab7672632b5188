//! Defines the metadata that a restore leaves behind, and cleans up after interrupted restores.

use super::error::RestoreError;
use crate::stopped_member_state::is_locked;
use disk::durable_file;
use disk::regular_file::read_small;
use etcd_file::raft::WalWriter;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};

pub(super) const MEMBER: &str = "member";
pub(super) const MEMBER_NEW: &str = "member.new";
/// The metadata file that a restore leaves in `member`. etcd ignores it.
pub const RESTORE_METADATA_FILE: &str = "lifeboat-restore.json";
const MAX_METADATA_BYTES: u64 = 1 << 20;
/// Entries that ext4, NFS servers, btrfs with snapper, ZFS and Gluster keep in the root of a
/// volume. etcd ignores them (etcd-io/etcd: `identifyDataDirOrDie` in `server/etcdmain/etcd.go`).
const FILESYSTEM_ENTRIES: [&str; 5] =
    ["lost+found", ".snapshot", ".snapshots", ".zfs", ".trashcan"];

/// Describes a restore, for the next backup and for administrators.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RestoreMetadata {
    pub(super) version: u32,
    /// A random identifier.
    pub(super) id: String,
    /// The WAL directory, if it is outside the data directory.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "any_path")]
    pub(super) wal_dir: Option<PathBuf>,
    /// True if `wal_dir` existed before the restore, for example as the root of a volume.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) had_wal_dir: bool,
    /// `None` while the restore is in progress.
    #[serde(default, flatten, skip_serializing_if = "Option::is_none")]
    pub(super) done: Option<CompletedRestore>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct CompletedRestore {
    pub(super) restored_at: Timestamp,
    /// The snapshot's path. It is informational only, so it is converted lossily to UTF-8.
    pub(super) snapshot: String,
    pub(super) cluster_id: String,
    pub(super) member_id: String,
    pub(super) revision: i64,
    /// If true, a clone of the database is not an independent copy of the snapshot.
    pub(super) shares_blocks_with_snapshot: bool,
}

/// Serializes a path as a string, or as an array of bytes if it is not UTF-8.
mod any_path {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use std::path::PathBuf;

    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Stored {
        Text(String),
        Bytes(Vec<u8>),
    }

    #[allow(clippy::ref_option)]
    pub(super) fn serialize<S: Serializer>(
        path: &Option<PathBuf>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        let text = path.clone().map(|path| path.into_os_string().into_string());
        let stored = text.map(|text| {
            text.map_or_else(|os| Stored::Bytes(os.into_encoded_bytes()), Stored::Text)
        });
        stored.serialize(to)
    }

    pub(super) fn deserialize<'d, D: Deserializer<'d>>(
        from: D,
    ) -> Result<Option<PathBuf>, D::Error> {
        Ok(Option::deserialize(from)?.map(|stored| match stored {
            Stored::Text(text) => text.into(),
            Stored::Bytes(bytes) => os::path::from_bytes(bytes),
        }))
    }
}

/// Returns the hex ID of the cluster that a restore created in `data_dir`, or `None` if the data
/// did not come from a restore.
#[must_use]
pub fn restored_cluster_id(data_dir: &Path) -> Option<String> {
    Some(read_metadata(&data_dir.join(MEMBER))?.done?.cluster_id)
}

/// Returns when a restore created this data directory, if one did.
pub(crate) fn restored_at(data_dir: &Path) -> Option<Timestamp> {
    Some(read_metadata(&data_dir.join(MEMBER))?.done?.restored_at)
}

fn read_metadata(dir: &Path) -> Option<RestoreMetadata> {
    let json = read_small(&dir.join(RESTORE_METADATA_FILE), MAX_METADATA_BYTES).ok()?;
    serde_json::from_slice(&json).ok()
}

/// Returns the temporary path of the segment in a separate WAL directory.
pub(super) fn staged_segment_path(wal_dir: &Path, id: &str) -> PathBuf {
    wal_dir.join(format!("{}.{id}.new", WalWriter::FILE_NAME))
}

/// Lists a directory, skipping the entries that belong to the filesystem.
pub(super) fn files_in(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if !FILESYSTEM_ENTRIES
            .iter()
            .any(|name| entry.file_name() == *name)
        {
            paths.push(entry.path());
        }
    }
    Ok(paths)
}

/// The leftovers of an interrupted restore.
pub(super) struct UnfinishedRestore {
    /// `member.new`, or `member` if only the WAL is unpublished.
    dir: PathBuf,
    is_published: bool,
    record: Option<RestoreMetadata>,
}

/// Checks that the directories are empty except for the leftovers of an interrupted restore, which
/// it returns. Changes nothing.
pub(super) fn check_empty(
    data_dir: &Path,
    wal_dir: Option<&Path>,
) -> Result<Option<UnfinishedRestore>, RestoreError> {
    let not_empty = |path: &Path, problem| RestoreError::NotEmpty {
        path: path.into(),
        problem,
    };
    let mut leftover = None;
    match files_in(data_dir) {
        Ok(files) => {
            if is_locked(data_dir) {
                return Err(RestoreError::EtcdRunning {
                    path: data_dir.into(),
                });
            }
            for path in files {
                // `member` and `member.new` cannot both exist, because one is renamed to the other.
                match UnfinishedRestore::detect(&path, data_dir) {
                    Some(unfinished) if leftover.is_none() => leftover = Some(unfinished),
                    _ => return Err(not_empty(data_dir, "is not empty")),
                }
            }
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            return Err(not_empty(data_dir, "is not a directory"));
        }
        Err(error) => return Err(RestoreError::io("list", data_dir)(error)),
    }
    if let Some(wal_dir) = wal_dir
        && wal_dir.symlink_metadata().is_ok()
        && !files_in(wal_dir).is_ok_and(|files| files.is_empty())
        && !leftover
            .as_ref()
            .is_some_and(|leftover| leftover.owns(wal_dir))
    {
        return Err(not_empty(wal_dir, "is not an empty directory"));
    }
    Ok(leftover)
}

impl UnfinishedRestore {
    /// Recognizes `path` as the leftovers of an interrupted restore.
    fn detect(path: &Path, data_dir: &Path) -> Option<UnfinishedRestore> {
        let record = read_metadata(path);
        let unfinished = |is_published, record| UnfinishedRestore {
            dir: path.into(),
            is_published,
            record,
        };
        if path == data_dir.join(MEMBER_NEW) {
            // The metadata file is created first and removed last.
            let mut entries = std::fs::read_dir(path).ok()?;
            // The metadata file may be only partly written.
            let is_metadata = |entry: std::fs::DirEntry| {
                let name = entry.file_name();
                name.to_string_lossy().starts_with(RESTORE_METADATA_FILE)
            };
            let is_ours = record.is_some() || entries.all(|entry| entry.is_ok_and(is_metadata));
            return is_ours.then(|| unfinished(false, record));
        }
        let record = record.filter(|_| path == data_dir.join(MEMBER))?;
        let wal_dir = record.wal_dir.as_ref()?;
        let is_unpublished = staged_segment_path(wal_dir, &record.id)
            .symlink_metadata()
            .is_ok();
        is_unpublished.then(|| unfinished(true, Some(record)))
    }

    /// Returns whether `wal_dir` is this restore's WAL directory and contains nothing else.
    fn owns(&self, wal_dir: &Path) -> bool {
        let Some(record) = &self.record else {
            return false;
        };
        if record.wal_dir.as_deref() != Some(wal_dir) {
            return false;
        }
        let staged = staged_segment_path(wal_dir, &record.id);
        let segment = wal_dir.join(WalWriter::FILE_NAME);
        files_in(wal_dir).is_ok_and(|files| {
            files.iter().all(|file| {
                // A non-empty segment belongs to an etcd member.
                let bytes = file.metadata().map_or(u64::MAX, |file| file.len());
                *file == staged || *file == segment && bytes == 0
            })
        })
    }

    /// Removes the leftovers in an order that keeps them recognizable if this is interrupted too.
    pub(super) fn remove(&self) -> Result<(), RestoreError> {
        let failed = |path: &Path| RestoreError::io("remove", path);
        let mut dir = self.dir.clone();
        if self.is_published {
            let hidden = dir.with_file_name(MEMBER_NEW);
            durable_file::rename(&dir, &hidden).map_err(failed(&dir))?;
            if let Some(parent) = hidden.parent() {
                durable_file::sync_dir(parent).map_err(failed(&dir))?;
            }
            dir = hidden;
        }
        if let Some(record) = &self.record
            && let Some(wal_dir) = record.wal_dir.as_deref()
            && self.owns(wal_dir)
        {
            let removed = if record.had_wal_dir {
                files_in(wal_dir).map_err(failed(wal_dir))?
            } else {
                vec![wal_dir.to_path_buf()]
            };
            for path in removed {
                durable_file::remove_recursive(&path).map_err(failed(&path))?;
            }
        }
        for entry in std::fs::read_dir(&dir).map_err(failed(&dir))? {
            let path = entry.map_err(failed(&dir))?.path();
            if path != dir.join(RESTORE_METADATA_FILE) {
                durable_file::remove_recursive(&path).map_err(failed(&path))?;
            }
        }
        durable_file::remove_recursive(&dir).map_err(failed(&dir))
    }
}
