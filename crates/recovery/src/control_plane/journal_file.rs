//! Stores the recovery journal on disk.

use super::error::ControlPlaneError;
use crate::journal::{Journal, WORK_DIR_PREFIX};
use disk::durable_file;
use disk::regular_file::read_small;
use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind::NotFound};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The directory for the journal and stopped manifests, relative to the root. It is on the
/// manifests' filesystem so that they can be renamed, but outside the directory that the kubelet
/// reads.
pub(crate) const STATE_DIR: &str = "etc/kubernetes/etcd-lifeboat";
const STATE_DIR_WITHOUT_KUBERNETES: &str = "etc/etcd-lifeboat";
const JOURNAL_FILE_NAME: &str = "journal.json";
const MAX_BYTES: u64 = 1 << 20;

pub struct JournalFile {
    dir: PathBuf,
    /// Held while the node is being modified.
    lock: Option<JournalLock>,
}

#[derive(Clone)]
pub(crate) struct JournalLock {
    _dir: Arc<File>,
}

impl JournalFile {
    #[must_use]
    pub fn in_dir(dir: &Path) -> Self {
        JournalFile {
            dir: dir.into(),
            lock: None,
        }
    }

    /// Uses the journal of the node whose filesystem is at `root`.
    #[must_use]
    pub fn for_node(root: &Path) -> Self {
        if root.join("etc/kubernetes").is_dir() {
            JournalFile::in_dir(&root.join(STATE_DIR))
        } else {
            JournalFile::in_dir(&root.join(STATE_DIR_WITHOUT_KUBERNETES))
        }
    }

    pub fn read(&self) -> Result<Option<Journal>, ControlPlaneError> {
        match read_journal(self.dir.join(JOURNAL_FILE_NAME)) {
            Err(ControlPlaneError::Io { source, .. }) if source.kind() == NotFound => Ok(None),
            journal => journal.map(Some),
        }
    }

    /// Returns the journals of finished operations, skipping unreadable ones.
    pub fn list_archived(&self) -> Vec<Journal> {
        let entries = std::fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let names = entries.filter(|entry| {
            let name = entry.file_name();
            let name = name.to_string_lossy();
            name.starts_with(WORK_DIR_PREFIX) && name.ends_with(".json")
        });
        let journals = names.filter_map(|entry| read_journal(entry.path()).ok());
        journals.collect()
    }

    /// Creates the directory and locks out other processes until the result and its clones are
    /// dropped.
    pub(crate) fn try_lock(&self) -> Result<JournalLock, ControlPlaneError> {
        durable_file::create_dir_all(&self.dir)
            .map_err(ControlPlaneError::io("create", &self.dir))?;
        let dir = File::open(&self.dir).map_err(ControlPlaneError::io("open", &self.dir))?;
        match dir.try_lock() {
            Ok(()) => Ok(JournalLock { _dir: dir.into() }),
            Err(TryLockError::WouldBlock) => Err(ControlPlaneError::Busy),
            Err(error) => Err(ControlPlaneError::io("lock", &self.dir)(error.into())),
        }
    }

    /// Uses a lock that this process already holds.
    pub(crate) fn adopt(&mut self, lock: JournalLock) {
        self.lock = Some(lock);
    }

    /// Locks out other processes. Fails if the journal differs from `expected`, which the caller
    /// read earlier.
    pub fn lock(&mut self, expected: Option<&Journal>) -> Result<(), ControlPlaneError> {
        if self.lock.is_none() {
            self.lock = Some(self.try_lock()?);
        }
        if self.read()?.as_ref() == expected {
            Ok(())
        } else {
            Err(ControlPlaneError::Changed)
        }
    }

    pub fn write(&self, journal: &Journal) -> Result<(), ControlPlaneError> {
        self.write_as(JOURNAL_FILE_NAME, journal)
    }

    fn write_as(&self, name: &str, journal: &Journal) -> Result<(), ControlPlaneError> {
        let path = self.dir.join(name);
        let json = serde_json::to_vec_pretty(journal).map_err(io::Error::from);
        json.and_then(|json| durable_file::replace(&path, &json))
            .map_err(ControlPlaneError::io("write", &path))
    }

    /// Archives a journal while another one takes its place.
    pub fn archive(&self, journal: &Journal) -> Result<(), ControlPlaneError> {
        self.write_as(&format!("{}.json", journal.work_dir_name()), journal)
    }

    /// Archives the journal of an abandoned restore. The file name includes the start time, because
    /// the next operation reuses the same directory.
    pub fn archive_abandoned(&self, journal: &Journal) -> Result<(), ControlPlaneError> {
        let (work_dir, started_s) = (journal.work_dir_name(), journal.started_at.as_second());
        self.write_as(&format!("{work_dir}-{started_s}.json"), journal)
    }

    /// Reads an archived journal by the name of its operation's directory.
    pub fn read_archived(&self, work_dir: &str) -> Result<Journal, ControlPlaneError> {
        read_journal(self.dir.join(format!("{work_dir}.json")))
    }

    /// Finishes the operation by archiving its journal, and returns the new path.
    pub fn finish(&self, journal: &Journal) -> Result<PathBuf, ControlPlaneError> {
        let path = self.dir.join(JOURNAL_FILE_NAME);
        let archived = self.dir.join(format!("{}.json", journal.work_dir_name()));
        durable_file::rename(&path, &archived)
            .and_then(|()| durable_file::sync_dir(&self.dir))
            .map_err(ControlPlaneError::io("rename", &path))?;
        Ok(archived)
    }
}

fn read_journal(path: PathBuf) -> Result<Journal, ControlPlaneError> {
    let json = read_small(&path, MAX_BYTES).map_err(ControlPlaneError::io("read", &path))?;
    Journal::from_json(&json).map_err(|problem| ControlPlaneError::Journal { path, problem })
}
