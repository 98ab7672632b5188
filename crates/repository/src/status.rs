//! Summarizes the backups in a directory, including those of additional etcd instances.

use crate::directory::disk_usage::DiskUsage;
use crate::directory::{
    LocalOrImported, Repository, RepositoryEntry, RepositoryEntryKind, RepositoryError,
};
use jiff::Timestamp;
use policy::metadata::{BackupMetadata, Level, QuotaUsage};
use serde::Serialize;
use std::collections::BTreeSet;

/// The contents of a backup directory.
#[derive(Default)]
pub struct RepositoryStatus {
    /// The entries of each etcd instance, newest first.
    pub entries: Vec<BackupListRow>,
    /// The disk space that the backups use together, including the spare file.
    pub used_bytes: u64,
}

impl RepositoryStatus {
    pub fn read(repository: &Repository) -> Result<Self, RepositoryError> {
        let mut status = RepositoryStatus::default();
        status.add(repository, None)?;
        for (etcd, repository) in repository.additional_etcds()? {
            status.add(&repository, Some(etcd))?;
        }
        Ok(status)
    }

    fn add(
        &mut self,
        repository: &Repository,
        etcd: Option<String>,
    ) -> Result<(), RepositoryError> {
        let entries = repository.entries()?;
        let mut ours = entries.clone();
        ours.retain(|entry| !matches!(entry.kind, RepositoryEntryKind::Foreign));
        let usage = DiskUsage::measure(repository, &ours, &|| ());
        self.used_bytes = self
            .used_bytes
            .saturating_add(usage.used_bytes() + repository.spare_bytes());
        let row = |entry| BackupListRow::new(entry, etcd.clone(), &usage);
        self.entries.extend(entries.into_iter().map(row));
        Ok(())
    }

    /// Returns the newest verified backup of each etcd instance, preferring local backups.
    pub fn newest_verified(&self) -> Vec<&BackupListRow> {
        let mut seen = BTreeSet::new();
        let mut verified: Vec<_> = self
            .entries
            .iter()
            .filter(|row| row.verified.contains(&Level::Content))
            .collect();
        verified.sort_by_key(|row| row.provenance != Some(LocalOrImported::Local));
        verified.retain(|&row| seen.insert(&row.etcd));
        verified
    }
}

/// A row in the output of `list`. Scripts depend on its JSON form.
#[derive(Serialize)]
pub struct BackupListRow {
    pub name: String,
    /// The etcd instance, or `None` for the main one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd: Option<String>,
    pub origin: Option<String>,
    pub kind: &'static str,
    /// Whether the backup was taken in this directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub provenance: Option<LocalOrImported>,
    pub time: Option<Timestamp>,
    pub revision: Option<i64>,
    pub size_bytes: Option<u64>,
    pub written_bytes: Option<u64>,
    /// The space that deleting the backup would free, excluding data shared with other backups.
    pub own_disk_bytes: Option<u64>,
    pub verified: Vec<Level>,
    /// etcd's space usage at backup time. Missing in older backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub space: Option<QuotaUsage>,
    /// Whether the backup is protected from automatic removal.
    pub held: bool,
    /// The reason that the backup is unreadable, corrupt, incomplete or not restorable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// Whether a restore would refuse the backup although it is intact.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub not_restorable: bool,
    /// The text that precedes the backup's name and `problem` in a message.
    #[serde(skip)]
    pub what: &'static str,
}

impl BackupListRow {
    fn new(entry: RepositoryEntry, etcd: Option<String>, usage: &DiskUsage) -> Self {
        let (kind, problem) = match &entry.kind {
            RepositoryEntryKind::Backup(backup) => {
                ("backup", backup.record.problem().map(String::from))
            }
            RepositoryEntryKind::Unreadable(problem) => ("unreadable", Some(problem.clone())),
            RepositoryEntryKind::Foreign => ("foreign", None),
            RepositoryEntryKind::Partial => ("partial", None),
        };
        let what = match &entry.kind {
            RepositoryEntryKind::Backup(backup) if backup.record.damage.is_some() => {
                "disk corruption detected in backup"
            }
            RepositoryEntryKind::Backup(backup) if backup.record.incomplete.is_some() => {
                "incomplete backup"
            }
            RepositoryEntryKind::Backup(_) => "cannot restore backup",
            _ => "cannot read backup",
        };
        let record = entry.metadata();
        let own_disk_bytes = usage.freed_by(&BTreeSet::from([entry.name.as_str()]));
        BackupListRow {
            own_disk_bytes: (kind != "foreign").then_some(own_disk_bytes),
            name: entry.name.clone(),
            etcd,
            kind,
            provenance: entry.provenance,
            held: entry.held,
            problem,
            not_restorable: record.is_some_and(|record| record.not_restorable.is_some()),
            what,
            origin: record.map(|record| record.origin.clone()),
            time: record.map(|record| record.started_at),
            revision: record.map(|record| record.snapshot.revision),
            size_bytes: record.map(|record| record.snapshot.size_bytes),
            written_bytes: record.map(BackupMetadata::written_on_disk_bytes),
            space: record.and_then(|record| record.space.clone()),
            verified: record
                .map(|record| record.verified.clone())
                .unwrap_or_default(),
        }
    }
}
