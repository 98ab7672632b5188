//! A repository, and the right to change it.

use super::backup::Backup;
use super::entry::{Entry, Kind, disk_bytes};
use super::error::RepositoryError;
use super::lock_file;
use super::names::{
    HOLD_FILE, LOCK_FILE, OTHER_ETCD, PARTIAL, RECORD_FILE, REMOVING, name_of, time_of_name,
};
use super::provenance::{self, Identity, Provenance};
use super::staging::Staging;
use crate::directory::free_space::Space;
use crate::directory::tmpfs::is_in_memory;
use disk::durable_file;
use jiff::{SignedDuration, Timestamp};
use policy::metadata::{Level, Record, is_origin};
use policy::retention::tiers::history_origin;
use std::fs::{File, Permissions};
use std::io;
use std::ops::Deref;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub const DEFAULT_ROOT: &str = "/var/lib/etcd-auto-backup";

/// What the owner of a directory needs to read it, to write in it and to enter it.
const OWNER_RIGHTS: u32 = 0o700;

/// A directory with backups.
#[derive(Debug, Clone)]
pub struct Repository {
    root: PathBuf,
}

/// The right to change a repository, until it is dropped or the process ends. It owns the repository, so that it can go to the
/// thread that works on the disk.
#[derive(Debug)]
pub struct Locked {
    repository: Repository,
    _file: File,
}

/// The result of removing what crashed runs left over.
#[derive(Debug, Default)]
pub struct Swept {
    /// The names of the removed directories and files.
    pub removed: Vec<String>,
    /// What could not be removed, with the reason.
    pub stuck: Vec<(String, io::Error)>,
}

impl Repository {
    /// Opens a repository. Changes nothing.
    pub fn open(root: &Path) -> Result<Self, RepositoryError> {
        if !root.is_dir() {
            return Err(RepositoryError::NotADirectory { root: root.into() });
        }
        Ok(Repository { root: root.into() })
    }

    /// Whether a run has recorded that it makes backups here.
    pub fn has_identity(&self) -> Result<bool, RepositoryError> {
        let path = self.root.join(provenance::FILE);
        let identity = Identity::read(&self.root).map_err(RepositoryError::io("read", &path))?;
        Ok(identity.is_some())
    }

    /// Opens the repository of this node, and gives the owner of its directory its own rights back. Changes nothing else.
    pub fn open_own(root: &Path) -> Result<Self, RepositoryError> {
        let repository = Repository::open(root)?;
        repository.let_the_owner_in();
        Ok(repository)
    }

    /// Opens a repository to make backups in it. Creates its directory if it does not exist.
    pub fn create(root: &Path) -> Result<Self, RepositoryError> {
        if !root.exists() {
            durable_file::create_dir_all(root).map_err(RepositoryError::io("create", root))?;
        }
        let repository = Repository::open_own(root)?;
        let is_empty = std::fs::read_dir(root)
            .map_err(RepositoryError::io("list", root))?
            .next()
            .is_none();
        if is_empty && repository.mode_warning().is_some() {
            // The kubelet creates the directories of volumes so that everyone can read them. If this fails, because another user
            // owns the directory, each record contains the warning.
            let _ = std::fs::set_permissions(root, Permissions::from_mode(durable_file::DIR_MODE));
        }
        Ok(repository)
    }

    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// `OpenShift` sets the mode 0600 at each start of etcd's pod (openshift/cluster-etcd-operator: `bindata/etcd/pod.gotpl.yaml`). Root
    /// without capabilities, as in our pods, can then not enter the directory, but as its owner it can change the mode. If that fails, what
    /// comes next reports why the directory cannot be used.
    ///
    /// A capability instead would let each of our pods write everywhere.
    fn let_the_owner_in(&self) {
        let Ok(metadata) = std::fs::metadata(&self.root) else {
            return;
        };
        let mode = metadata.mode() & 0o7777;
        let is_own = metadata.uid() == rustix::process::geteuid().as_raw();
        if is_own && mode & OWNER_RIGHTS != OWNER_RIGHTS {
            let whole = Permissions::from_mode(mode | OWNER_RIGHTS);
            let _ = std::fs::set_permissions(&self.root, whole);
        }
    }

    /// A warning if other users can read the backups, which contain the keys of the cluster. The mode of a
    /// repository that is not empty is never changed: what others can do there is its owner's decision.
    fn mode_warning(&self) -> Option<String> {
        let mode = std::fs::metadata(&self.root).ok()?.permissions().mode() & 0o777;
        (mode & 0o077 != 0).then(|| {
            format!(
                "permissions {mode:04o} on {} are too open: other users may be able to read the \
                 backups, which contain the cluster's private keys. Run `chmod 0700` on the \
                 directory",
                self.root.display()
            )
        })
    }

    /// What is wrong with the place of the backups.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let warnings = [self.mode_warning(), self.memory_warning()];
        warnings.into_iter().flatten().collect()
    }

    /// A warning if the backups do not survive a restart of the machine.
    #[must_use]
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

    /// Locks the repository.
    ///
    /// # Errors
    /// Another process has the lock, or the lock file cannot be created.
    pub fn lock(&self) -> Result<Locked, RepositoryError> {
        let file = lock_file::lock(&self.root.join(LOCK_FILE))?;
        let file = file.ok_or_else(|| RepositoryError::Locked {
            path: self.root.clone(),
        })?;
        Ok(Locked {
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

    /// Where the backups of another etcd of this node are: a repository of its own in this one.
    #[must_use]
    pub fn of_other_etcd(root: &Path, name: &str) -> PathBuf {
        root.join(format!("{OTHER_ETCD}{name}"))
    }

    /// The repositories of other etcds in this one, with the names of the etcds.
    pub fn other_etcds(&self) -> Result<Vec<(String, Repository)>, RepositoryError> {
        let mut others = Vec::new();
        for name in self.names()? {
            let root = self.root.join(&name);
            if let Some(etcd) = other_etcd(&name, &root) {
                others.push((etcd.to_string(), Repository { root }));
            }
        }
        Ok(others)
    }

    /// This repository, and those of the node's other etcds.
    pub fn with_other_etcds(self) -> Result<Vec<Repository>, RepositoryError> {
        let others = self.other_etcds()?.into_iter();
        let mut all = vec![self];
        all.extend(others.map(|(_, repository)| repository));
        Ok(all)
    }

    /// All entries, newest first: backups by their sequence, then the rest by name. Left out are the repositories of other etcds, and
    /// names that start with a dot, except the working directories of runs.
    pub fn entries(&self) -> Result<Vec<Entry>, RepositoryError> {
        let mut entries = Vec::new();
        let names = self.names()?;
        // Read after the names, because the first run writes it before it publishes its backup. If
        // it is unreadable, each run warns about that.
        let identity = Identity::read(&self.root).ok().flatten();
        for name in names {
            let path = self.root.join(&name);
            if name.starts_with('.') && !name.starts_with(PARTIAL) {
                continue;
            }
            if other_etcd(&name, &path).is_some() {
                continue;
            }
            let kind = Kind::of(&path, &name);
            let provenance = match &kind {
                Kind::Backup(backup) => Some(Provenance::of(&backup.record, identity.as_ref())),
                _ => None,
            };
            let is_secondary = provenance == Some(Provenance::Downloaded)
                || provenance == Some(Provenance::Copied) && identity.is_some();
            entries.push(Entry {
                provenance,
                is_secondary,
                disk_bytes: disk_bytes(&path),
                held: path.join(HOLD_FILE).symlink_metadata().is_ok(),
                name,
                kind,
            });
        }
        entries.sort_by_key(|entry| {
            let sequence = entry.record().map_or(0, |record| record.sequence);
            std::cmp::Reverse((sequence, entry.name.clone()))
        });
        Ok(entries)
    }

    /// Like [`entries`](Self::entries), but without imported backups.
    pub fn local_entries(&self) -> Result<Vec<Entry>, RepositoryError> {
        let mut entries = self.entries()?;
        entries.retain(|entry| !entry.is_imported());
        Ok(entries)
    }

    /// Like [`entries`](Self::entries), but imported backups come last. On a new machine, they are
    /// all that is known about the cluster.
    pub fn entries_local_first(&self) -> Result<Vec<Entry>, RepositoryError> {
        let mut entries = self.entries()?;
        entries.sort_by_key(|entry| entry.is_secondary);
        Ok(entries)
    }

    /// Holds a backup until it is released: it is never removed automatically, and it does not count for retention.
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
        match durable_file::remove_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed.map_err(RepositoryError::io("remove", &path))?,
        }
        self.sync_backup(name)
    }

    fn backup_dir(&self, name: &str) -> Result<PathBuf, RepositoryError> {
        let path = self.root.join(name);
        if time_of_name(name).is_some() && !matches!(Kind::of(&path, name), Kind::Foreign) {
            return Ok(path);
        }
        Err(RepositoryError::NoBackup {
            root: self.root.clone(),
            name: name.into(),
        })
    }

    fn sync_backup(&self, name: &str) -> Result<(), RepositoryError> {
        let path = self.root.join(name);
        durable_file::sync_dir(&path).map_err(RepositoryError::io("sync", &path))
    }

    /// The space of its filesystem.
    pub fn space(&self) -> Result<Space, RepositoryError> {
        Space::at(&self.root)
    }
}

fn replace_record(backup: &Path, record: &Record) -> Result<(), RepositoryError> {
    let place = backup.join(RECORD_FILE);
    let json = record.to_json().map_err(io::Error::other);
    json.and_then(|json| durable_file::replace(&place, &json))
        .map_err(RepositoryError::io("write", &place))
}

/// The name of the etcd whose repository this is: a real directory, and not a link that leads elsewhere.
fn other_etcd<'n>(name: &'n str, path: &Path) -> Option<&'n str> {
    let etcd = name
        .strip_prefix(OTHER_ETCD)
        .filter(|etcd| is_origin(etcd))?;
    let metadata = path.symlink_metadata().ok()?;
    metadata.is_dir().then_some(etcd)
}

impl Deref for Locked {
    type Target = Repository;

    fn deref(&self) -> &Repository {
        &self.repository
    }
}

impl Locked {
    /// Removes the files that crashed runs left over. Returns what was removed, and what cannot be removed and why. Files that
    /// cannot be removed do not stop a run.
    pub fn sweep(&self) -> Result<Swept, RepositoryError> {
        let mut swept = Swept::default();
        for name in self.names()? {
            let path = self.root.join(&name);
            let result = if name.starts_with(PARTIAL) {
                durable_file::remove_dir(&path)
            } else if let Some(backup) = name.strip_prefix(REMOVING) {
                self.finish_removal(&path, backup).map(drop)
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

    /// Starts a backup. Its name is later than the name of the newest backup. Also returns its sequence number.
    pub fn begin(self: &Arc<Self>, now: Timestamp) -> Result<(Staging, u64), RepositoryError> {
        let mut newest: Option<Timestamp> = None;
        let mut sequence = 0;
        for entry in self.entries()? {
            newest = newest.max(time_of_name(&entry.name));
            sequence = sequence.max(entry.record().map_or(0, |record| record.sequence));
        }
        // Names also increase when the clock is set back.
        let after_newest =
            newest.and_then(|newest| newest.checked_add(SignedDuration::from_secs(1)).ok());
        let name = name_of(after_newest.map_or(now, |after| after.max(now)));
        let dir = self.root().join(format!("{PARTIAL}{name}"));
        let staging = Staging::in_repository(self.clone(), self.root().join(&name), name, dir)?;
        // If two have the highest possible number, the later name is the newer backup.
        Ok((staging, sequence.saturating_add(1)))
    }

    /// Records that a new backup is made in this repository, and returns the repository ID.
    pub fn register(&self, new: &Record) -> Result<String, RepositoryError> {
        let local = self.local_entries()?;
        let local = local.iter().rev().filter_map(Entry::record);
        let path = self.root.join(provenance::FILE);
        Identity::register(&self.root, local, new).map_err(RepositoryError::io("update", &path))
    }

    /// Starts a copy of a backup with this name.
    pub(crate) fn begin_copy(self: &Arc<Self>, name: &str) -> Result<Staging, RepositoryError> {
        let dir = self.root().join(format!("{PARTIAL}{name}"));
        Staging::in_repository(self.clone(), self.root().join(name), name.into(), dir)
    }

    /// Removes a backup. It is no longer listed at once, and its files are removed when this returns. A backup that is held in the
    /// meantime stays. Returns whether the backup was removed.
    pub fn remove(&self, name: &str) -> Result<bool, RepositoryError> {
        let path = self.root.join(name);
        let hidden = self.root.join(format!("{REMOVING}{name}"));
        durable_file::rename(&path, &hidden).map_err(RepositoryError::io("rename", &path))?;
        durable_file::sync_dir(&self.root).map_err(RepositoryError::io("sync", &self.root))?;
        self.finish_removal(&hidden, name)
            .map_err(RepositoryError::io("remove", &hidden))
    }

    /// Makes a backup history of its origin. Only its record changes.
    pub fn make_history(&self, name: &str) -> Result<(), RepositoryError> {
        let path = self.backup_dir(name)?;
        let Kind::Backup(backup) = Kind::of(&path, name) else {
            return Err(RepositoryError::NoBackup {
                root: self.root.clone(),
                name: name.into(),
            });
        };
        let mut record = backup.record;
        record.history_of = Some(record.origin.clone());
        record.origin = history_origin(&record.origin);
        replace_record(&path, &record)
    }

    /// Marks a backup as damaged by the disk, or as whole again: then every byte is as it was when the backup was proven.
    ///
    /// # Errors
    /// Its record can't be read or written.
    pub(crate) fn set_damage(
        &self,
        name: &str,
        damage: Option<String>,
    ) -> Result<(), RepositoryError> {
        let path = self.root.join(name);
        let backup = Backup::read(&path, name).map_err(io::Error::other);
        let mut record = backup
            .map_err(RepositoryError::io("read the metadata of", &path))?
            .record;
        if record.damage == damage {
            return Ok(());
        }
        record.verified = match (&damage, record.flaw()) {
            (Some(_), _) => Vec::new(),
            (None, Some(_)) => vec![Level::Trailer, Level::Structure],
            (None, None) => vec![Level::Trailer, Level::Structure, Level::Content],
        };
        record.damage = damage;
        replace_record(&path, &record)
    }

    /// A hold needs no lock: either it exists before the backup is hidden and is seen here, or it comes too late and fails.
    fn finish_removal(&self, hidden: &Path, name: &str) -> io::Result<bool> {
        if hidden.join(HOLD_FILE).symlink_metadata().is_ok() {
            durable_file::publish(hidden, &self.root.join(name))?;
            return Ok(false);
        }
        durable_file::remove_dir(hidden)?;
        Ok(true)
    }
}
