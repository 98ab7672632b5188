//! Opens, lists, locks and modifies a repository.

use super::entry::{RepositoryEntry, RepositoryEntryKind, disk_bytes};
use super::error::RepositoryError;
use super::file_names::{
    ADDITIONAL_ETCD_PREFIX, HOLD_FILE, LOCK_FILE, METADATA_FILE, PARTIAL_PREFIX, REMOVING_PREFIX,
    SPARE_FILE, format_backup_name, parse_backup_time, snapshot_file,
};
use super::filesystem::{FilesystemSpace, is_in_memory};
use super::imported_backups::{self, LocalOrImported, RepositoryIdentity};
use super::lock_file;
use super::staging::StagingDir;
use super::stored_backup::StoredBackup;
use disk::durable_file;
use jiff::{SignedDuration, Timestamp};
use policy::metadata::{BackupMetadata, Level, is_valid_origin};
use policy::retention::tiers::tiered_origin;
use std::fs::File;
use std::io;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub const DEFAULT_ROOT: &str = "/var/lib/etcd-auto-backup";

const OWNER_RWX: u32 = 0o700;

/// A directory with backups.
#[derive(Debug, Clone)]
pub struct Repository {
    root: PathBuf,
}

/// Exclusive write access to a repository, until it is dropped or the process exits. It owns the
/// repository so that it can move to the disk thread.
#[derive(Debug)]
pub struct LockedRepository {
    repository: Repository,
    _file: File,
}

/// The result of removing the leftovers of crashed runs.
#[derive(Debug, Default)]
pub struct CrashCleanupOutcome {
    pub removed: Vec<String>,
    /// The names that could not be removed, with the errors.
    pub stuck: Vec<(String, io::Error)>,
}

impl Repository {
    /// Opens a repository without modifying it.
    pub fn open(root: &Path) -> Result<Self, RepositoryError> {
        if !root.is_dir() {
            return Err(RepositoryError::NotADirectory { root: root.into() });
        }
        Ok(Repository { root: root.into() })
    }

    /// Returns whether a backup run has assigned this repository an ID.
    pub fn has_identity(&self) -> Result<bool, RepositoryError> {
        let path = self.root.join(imported_backups::FILE);
        let identity =
            RepositoryIdentity::read(&self.root).map_err(RepositoryError::io("read", &path))?;
        Ok(identity.is_some())
    }

    /// Opens this node's repository, changing nothing except to restore the owner's permissions.
    pub fn open_as_owner(root: &Path) -> Result<Self, RepositoryError> {
        let repository = Repository::open(root)?;
        repository.restore_owner_permissions();
        Ok(repository)
    }

    /// Opens a repository for taking backups, creating its directory if needed.
    pub fn create(root: &Path) -> Result<Self, RepositoryError> {
        if !root.exists() {
            durable_file::create_dir_all(root).map_err(RepositoryError::io("create", root))?;
        }
        let repository = Repository::open_as_owner(root)?;
        let is_empty = std::fs::read_dir(root)
            .map_err(RepositoryError::io("list", root))?
            .next()
            .is_none();
        if is_empty && repository.mode_warning().is_some() {
            // The kubelet creates volume directories world-readable. If this fails because another
            // user owns the directory, each backup's metadata includes the warning.
            let _ = repository.set_mode(durable_file::DIR_MODE);
        }
        Ok(repository)
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Undoes the mode 0600 that `OpenShift` sets whenever etcd's pod starts
    /// (openshift/cluster-etcd-operator: `bindata/etcd/pod.gotpl.yaml`). Root without capabilities
    /// cannot enter such a directory, but as its owner can change the mode. If that fails, the next
    /// operation reports the error.
    ///
    /// Granting a capability instead would let the pods write anywhere.
    fn restore_owner_permissions(&self) {
        let Ok(metadata) = std::fs::metadata(&self.root) else {
            return;
        };
        if let Some(mode) = os::fs::mode(&metadata)
            && os::fs::is_own(&metadata)
            && mode & OWNER_RWX != OWNER_RWX
        {
            let _ = self.set_mode(mode | OWNER_RWX);
        }
    }

    fn set_mode(&self, mode: u32) -> io::Result<()> {
        std::fs::set_permissions(&self.root, os::fs::permissions(mode)?)
    }

    /// Returns a warning if other users can read the backups, which contain the cluster's keys. The
    /// mode of a non-empty repository is its owner's decision, so it is never tightened.
    fn mode_warning(&self) -> Option<String> {
        let mode = os::fs::mode(&self.root.metadata().ok()?)? & 0o777;
        (mode & 0o077 != 0).then(|| {
            format!(
                "permissions {mode:04o} on {} are too open: other users may be able to read the \
                 backups, which contain the cluster's private keys. Run `chmod 0700` on the \
                 directory",
                self.root.display()
            )
        })
    }

    /// Returns warnings about the directory's permissions and filesystem.
    pub fn warnings(&self) -> Vec<String> {
        let warnings = [self.mode_warning(), self.memory_warning()];
        warnings.into_iter().flatten().collect()
    }

    /// Returns a warning if the backups would not survive a reboot.
    pub fn memory_warning(&self) -> Option<String> {
        is_in_memory(&self.root, &self.root.join(LOCK_FILE)).then(|| {
            format!(
                "{} is on an in-memory filesystem, so all backups will be lost when this \
                 machine reboots. Mount a disk at this path, or configure the operating \
                 system to persist the directory",
                self.root.display()
            )
        })
    }

    /// Locks the repository. Fails immediately if another process holds the lock.
    pub fn lock(&self) -> Result<LockedRepository, RepositoryError> {
        let file = lock_file::lock(&self.root.join(LOCK_FILE))?;
        let file = file.ok_or_else(|| RepositoryError::Locked {
            path: self.root.clone(),
        })?;
        Ok(LockedRepository {
            repository: self.clone(),
            _file: file,
        })
    }

    fn names(&self) -> Result<Vec<String>, RepositoryError> {
        let failed = || RepositoryError::io("list", &self.root);
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.root).map_err(failed())? {
            // Our own names are valid UTF-8. Others are ignored.
            if let Ok(name) = entry.map_err(failed())?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    /// Returns the path of the nested repository for an additional etcd.
    #[must_use]
    pub fn additional_etcd_root(root: &Path, name: &str) -> PathBuf {
        root.join(format!("{ADDITIONAL_ETCD_PREFIX}{name}"))
    }

    /// Returns the name and nested repository of each additional etcd.
    pub fn additional_etcds(&self) -> Result<Vec<(String, Repository)>, RepositoryError> {
        let mut others = Vec::new();
        for name in self.names()? {
            let root = self.root.join(&name);
            if let Some(etcd) = additional_etcd_name(&name, &root) {
                others.push((etcd.to_string(), Repository { root }));
            }
        }
        Ok(others)
    }

    /// Returns this repository, followed by its nested ones.
    pub fn with_additional_etcds(self) -> Result<Vec<Repository>, RepositoryError> {
        let others = self.additional_etcds()?.into_iter();
        let mut all = vec![self];
        all.extend(others.map(|(_, repository)| repository));
        Ok(all)
    }

    /// Returns all entries, newest first: backups by sequence number, then the rest by name. Omits
    /// nested repositories and dotfiles, except staging directories.
    pub fn entries(&self) -> Result<Vec<RepositoryEntry>, RepositoryError> {
        let mut entries = Vec::new();
        let names = self.names()?;
        // Read after the names, because the first run writes it before it publishes its backup. If
        // it is unreadable, each run warns about that.
        let identity = RepositoryIdentity::read(&self.root).ok().flatten();
        for name in names {
            let path = self.root.join(&name);
            let is_hidden = name.starts_with('.') && !name.starts_with(PARTIAL_PREFIX);
            if is_hidden || additional_etcd_name(&name, &path).is_some() {
                continue;
            }
            let kind = RepositoryEntryKind::detect(&path, &name);
            let provenance = match &kind {
                RepositoryEntryKind::Backup(backup) => Some(LocalOrImported::from_metadata(
                    &backup.record,
                    identity.as_ref(),
                )),
                _ => None,
            };
            let is_secondary = provenance == Some(LocalOrImported::Downloaded)
                || provenance == Some(LocalOrImported::Copied) && identity.is_some();
            entries.push(RepositoryEntry {
                provenance,
                is_secondary,
                disk_bytes: disk_bytes(&path),
                held: path.join(HOLD_FILE).symlink_metadata().is_ok(),
                name,
                kind,
            });
        }
        entries.sort_by_key(|entry| {
            let sequence = entry.metadata().map_or(0, |record| record.sequence);
            std::cmp::Reverse((sequence, entry.name.clone()))
        });
        Ok(entries)
    }

    /// Like [`entries`](Self::entries), but without imported backups.
    pub fn local_entries(&self) -> Result<Vec<RepositoryEntry>, RepositoryError> {
        let mut entries = self.entries()?;
        entries.retain(|entry| !entry.is_imported());
        Ok(entries)
    }

    /// Like [`entries`](Self::entries), but imported backups come last. On a new machine, they are
    /// all that is known about the cluster.
    pub fn entries_local_first(&self) -> Result<Vec<RepositoryEntry>, RepositoryError> {
        let mut entries = self.entries()?;
        entries.sort_by_key(|entry| entry.is_secondary);
        Ok(entries)
    }

    /// Holds a backup, so that it is neither removed automatically nor counted toward retention.
    pub fn hold(&self, name: &str) -> Result<(), RepositoryError> {
        let path = self.backup_dir(name)?.join(HOLD_FILE);
        match durable_file::write(&path, b"") {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            written => written.map_err(RepositoryError::io("write", &path))?,
        }
        self.sync_backup(name)
    }

    /// Releases a held backup, so that retention may remove it again.
    pub fn release(&self, name: &str) -> Result<(), RepositoryError> {
        let path = self.backup_dir(name)?.join(HOLD_FILE);
        durable_file::remove_file_if_exists(&path).map_err(RepositoryError::io("remove", &path))?;
        self.sync_backup(name)
    }

    fn backup_dir(&self, name: &str) -> Result<PathBuf, RepositoryError> {
        let path = self.root.join(name);
        if parse_backup_time(name).is_some()
            && !matches!(
                RepositoryEntryKind::detect(&path, name),
                RepositoryEntryKind::Foreign
            )
        {
            return Ok(path);
        }
        Err(self.no_backup(name))
    }

    fn no_backup(&self, name: &str) -> RepositoryError {
        let (root, name) = (self.root.clone(), name.into());
        RepositoryError::NoBackup { root, name }
    }

    fn sync_backup(&self, name: &str) -> Result<(), RepositoryError> {
        let path = self.root.join(name);
        durable_file::sync_dir(&path).map_err(RepositoryError::io("sync", &path))
    }

    /// Returns the size of the newest snapshot by name, without reading any metadata.
    pub(crate) fn newest_snapshot_bytes(&self) -> Option<u64> {
        let size = |name: &String| {
            self.root
                .join(name)
                .join(snapshot_file(name))
                .metadata()
                .ok()
        };
        Some(self.names().ok()?.iter().rev().find_map(size)?.len())
    }

    pub fn space(&self) -> Result<FilesystemSpace, RepositoryError> {
        FilesystemSpace::measure(&self.root)
    }
}

fn replace_metadata(backup: &Path, record: &BackupMetadata) -> Result<(), RepositoryError> {
    let path = backup.join(METADATA_FILE);
    let json = record.to_json().map_err(io::Error::other);
    json.and_then(|json| durable_file::replace(&path, &json))
        .map_err(RepositoryError::io("write", &path))
}

/// Returns the etcd's name if `path` is a nested repository. Symlinks do not count.
fn additional_etcd_name<'n>(name: &'n str, path: &Path) -> Option<&'n str> {
    let etcd = name
        .strip_prefix(ADDITIONAL_ETCD_PREFIX)
        .filter(|etcd| is_valid_origin(etcd))?;
    let metadata = path.symlink_metadata().ok()?;
    metadata.is_dir().then_some(etcd)
}

impl Deref for LockedRepository {
    type Target = Repository;

    fn deref(&self) -> &Repository {
        &self.repository
    }
}

impl LockedRepository {
    /// Removes the leftovers of crashed runs. Failures to remove one are reported, but are not
    /// fatal.
    pub fn sweep(&self) -> Result<CrashCleanupOutcome, RepositoryError> {
        let mut swept = CrashCleanupOutcome::default();
        for name in self.names()? {
            let path = self.root.join(&name);
            let result = if name.starts_with(PARTIAL_PREFIX) {
                durable_file::remove_recursive(&path)
            } else if let Some(backup) = name.strip_prefix(REMOVING_PREFIX)
                && name != SPARE_FILE
            {
                self.finish_removal(&path, backup, |_| ()).map(drop)
            } else {
                continue;
            };
            match result {
                Ok(()) => swept.removed.push(name),
                Err(error) => swept.stuck.push((name, error)),
            }
        }
        Ok(swept)
    }

    /// Starts a backup whose name sorts after all existing ones. Also returns its sequence number.
    pub fn begin(self: &Arc<Self>, now: Timestamp) -> Result<(StagingDir, u64), RepositoryError> {
        let mut newest: Option<Timestamp> = None;
        let mut sequence = 0;
        for entry in self.entries()? {
            newest = newest.max(parse_backup_time(&entry.name));
            sequence = sequence.max(entry.metadata().map_or(0, |record| record.sequence));
        }
        // Names must increase even if the clock is set back.
        let after_newest =
            newest.and_then(|newest| newest.checked_add(SignedDuration::from_secs(1)).ok());
        let name = format_backup_name(after_newest.map_or(now, |after| after.max(now)));
        // Once the sequence number saturates, names determine the order.
        Ok((self.begin_named(&name)?, sequence.saturating_add(1)))
    }

    /// Records that a new backup is taken in this repository, and returns the repository ID.
    pub fn register(&self, new: &BackupMetadata) -> Result<String, RepositoryError> {
        let local = self.local_entries()?;
        let local = local.iter().rev().filter_map(RepositoryEntry::metadata);
        let path = self.root.join(imported_backups::FILE);
        RepositoryIdentity::register(&self.root, local, new)
            .map_err(RepositoryError::io("update", &path))
    }

    pub(crate) fn begin_named(self: &Arc<Self>, name: &str) -> Result<StagingDir, RepositoryError> {
        let dir = self.root().join(format!("{PARTIAL_PREFIX}{name}"));
        StagingDir::in_repository(self.clone(), self.root().join(name), name.into(), dir)
    }

    /// Hides a backup atomically and then deletes its files. Returns `false`, and keeps the backup,
    /// if it was held in the meantime.
    pub fn remove(&self, name: &str) -> Result<bool, RepositoryError> {
        self.remove_after(name, |_| ())
    }

    /// Like [`remove`](Self::remove), but lets `salvage` take files from the hidden directory.
    pub(super) fn remove_after(
        &self,
        name: &str,
        salvage: impl FnOnce(&Path),
    ) -> Result<bool, RepositoryError> {
        let path = self.root.join(name);
        let hidden = self.root.join(format!("{REMOVING_PREFIX}{name}"));
        durable_file::rename(&path, &hidden).map_err(RepositoryError::io("rename", &path))?;
        durable_file::sync_dir(&self.root).map_err(RepositoryError::io("sync", &self.root))?;
        self.finish_removal(&hidden, name, salvage)
            .map_err(RepositoryError::io("remove", &hidden))
    }

    /// Promotes a backup to tiered retention. Only its metadata changes.
    pub fn promote_to_tiered(&self, name: &str) -> Result<(), RepositoryError> {
        let path = self.backup_dir(name)?;
        let RepositoryEntryKind::Backup(backup) = RepositoryEntryKind::detect(&path, name) else {
            return Err(self.no_backup(name));
        };
        let mut record = backup.record;
        record.history_of = Some(record.origin.clone());
        record.origin = tiered_origin(&record.origin);
        replace_metadata(&path, &record)
    }

    /// Marks a backup as corrupt, or with `None` as byte-for-byte intact again.
    pub(crate) fn set_corruption(
        &self,
        name: &str,
        damage: Option<String>,
    ) -> Result<(), RepositoryError> {
        let path = self.root.join(name);
        let backup = StoredBackup::read(&path, name).map_err(io::Error::other);
        let mut record = backup
            .map_err(RepositoryError::io("read the metadata of", &path))?
            .record;
        if record.damage == damage {
            return Ok(());
        }
        record.verified = match (&damage, record.source_defect()) {
            (Some(_), _) => Vec::new(),
            (None, Some(_)) => vec![Level::Trailer, Level::Structure],
            (None, None) => vec![Level::Trailer, Level::Structure, Level::Content],
        };
        record.damage = damage;
        replace_metadata(&path, &record)
    }

    /// Deletes a hidden backup unless it is held. Holding needs no lock: the hold either precedes
    /// the rename and is seen here, or fails.
    fn finish_removal(
        &self,
        hidden: &Path,
        name: &str,
        salvage: impl FnOnce(&Path),
    ) -> io::Result<bool> {
        if hidden.join(HOLD_FILE).symlink_metadata().is_ok() {
            durable_file::publish(hidden, &self.root.join(name))?;
            return Ok(false);
        }
        salvage(hidden);
        durable_file::remove_recursive(hidden)?;
        Ok(true)
    }
}
