//! Lets queries read one backup as if it were a repository. A backup that was downloaded with its
//! changes contains a change log, so it is a history whose only backup is itself.

use super::file_names::{CHANGES_DIR, METADATA_FILE, snapshot_backup_name};
use super::imported_backups::LocalOrImported;
use super::stored_backup::StoredBackup;
use super::{Repository, RepositoryEntry, RepositoryEntryKind, RepositoryError};

use std::path::PathBuf;

impl Repository {
    /// Returns whether this directory is itself a backup. No server writes to its change log.
    pub fn is_single_backup(&self) -> bool {
        self.own_backup_name().is_some()
    }

    /// Returns the backups that queries start from, local ones first. They are for reading only.
    pub fn history_entries(&self) -> Result<Vec<RepositoryEntry>, RepositoryError> {
        let Some(name) = self.own_backup_name() else {
            return self.entries_local_first();
        };
        let backup = StoredBackup::open(self.root(), &name)
            .map_err(|problem| std::io::Error::other(problem.0))
            .map_err(RepositoryError::io("read", self.root()))?;
        Ok(vec![RepositoryEntry {
            name: String::new(),
            disk_bytes: backup.record.snapshot.size_bytes,
            held: true,
            provenance: Some(LocalOrImported::from_metadata(&backup.record, None)),
            is_secondary: false,
            kind: RepositoryEntryKind::Backup(Box::new(backup)),
        }])
    }

    /// Returns the newest backup that was downloaded here with its changes, unless this directory
    /// has a change log of its own. Queries of this directory do not read those changes.
    pub fn download_with_changes(&self) -> Option<PathBuf> {
        if self.root().join(CHANGES_DIR).exists() {
            return None;
        }
        let entries = self.entries().ok()?;
        let backups = entries.iter().filter(|entry| entry.backup().is_some());
        let paths = backups.map(|entry| self.root().join(&entry.name));
        paths.filter(|path| path.join(CHANGES_DIR).exists()).max()
    }

    /// Returns the directory for the temporary files of queries. A backup may be on read-only media.
    pub fn scratch_dir(&self) -> PathBuf {
        if self.is_single_backup() {
            return disk::scratch_file::dir();
        }
        self.root().into()
    }

    /// Takes the name from the snapshot file, because users rename the directory.
    fn own_backup_name(&self) -> Option<String> {
        self.root().join(METADATA_FILE).symlink_metadata().ok()?;
        self.root().read_dir().ok()?.find_map(|file| {
            snapshot_backup_name(file.ok()?.file_name().to_str()?).map(String::from)
        })
    }
}
