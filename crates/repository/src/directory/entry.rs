//! Classifies the entries of a repository.

use super::file_names::{METADATA_FILE, PARTIAL_PREFIX, parse_backup_time, snapshot_file};
use super::imported_backups::LocalOrImported;
use super::stored_backup::StoredBackup;
use policy::metadata::{BackupMetadata, Level};
use policy::retention::rules::{BackupCandidate, RecordedIncarnation};
use std::path::Path;

/// A directory or file in a repository.
#[derive(Debug, Clone)]
pub struct RepositoryEntry {
    pub name: String,
    pub kind: RepositoryEntryKind,
    /// The disk space that the entry's files use, some of which may be shared.
    pub disk_bytes: u64,
    /// A held backup is never removed automatically.
    pub held: bool,
    /// Where the backup comes from. `None` if the entry is not a readable backup.
    pub provenance: Option<LocalOrImported>,
    /// Whether it is an imported backup that ranks below the local ones for retention and reading.
    /// A directory without an ID, such as a volume or a collection of exports, holds nothing but
    /// copies, so only downloads rank lower there.
    pub is_secondary: bool,
}

#[derive(Debug, Clone)]
pub enum RepositoryEntryKind {
    Backup(Box<StoredBackup>),
    /// A backup with corrupt or missing files, and the reason. It is never removed automatically,
    /// because it may be the only one left.
    Unreadable(String),
    /// Something that etcd-lifeboat did not create, and never changes.
    Foreign,
    /// The directory of an unfinished or crashed backup run.
    Partial,
}

impl RepositoryEntryKind {
    /// Classifies an entry. A backup is named after a time, and contains metadata or a snapshot.
    pub(super) fn detect(path: &Path, name: &str) -> RepositoryEntryKind {
        if name.starts_with(PARTIAL_PREFIX) {
            return RepositoryEntryKind::Partial;
        }
        let exists = |file: &str| path.join(file).symlink_metadata().is_ok();
        if parse_backup_time(name).is_none()
            || !(exists(METADATA_FILE) || exists(&snapshot_file(name)))
        {
            return RepositoryEntryKind::Foreign;
        }
        match StoredBackup::open(path, name) {
            Ok(backup) => RepositoryEntryKind::Backup(Box::new(backup)),
            Err(problem) => RepositoryEntryKind::Unreadable(problem.0),
        }
    }
}

impl RepositoryEntry {
    /// Returns whether this backup was taken elsewhere. It may belong to another cluster, so it
    /// must not be treated as a backup of this node.
    pub fn is_imported(&self) -> bool {
        self.provenance
            .is_some_and(|provenance| provenance != LocalOrImported::Local)
    }

    pub fn backup(&self) -> Option<&StoredBackup> {
        match &self.kind {
            RepositoryEntryKind::Backup(backup) => Some(backup),
            _ => None,
        }
    }

    pub fn metadata(&self) -> Option<&BackupMetadata> {
        self.backup().map(|backup| &backup.record)
    }

    /// Returns the candidate for a readable backup. Its incarnation is a placeholder, which
    /// `candidates` fills in.
    pub fn candidate(&self) -> Option<BackupCandidate> {
        let candidate = candidate_from_metadata(&self.name, self.metadata()?);
        Some(BackupCandidate {
            held: self.held,
            disk_bytes: self.disk_bytes,
            ..candidate
        })
    }
}

/// Names the imported backups among `entries` for a message. Returns `None` if there are none.
#[must_use]
pub fn describe_imported(entries: &[RepositoryEntry]) -> Option<String> {
    const MAX_NAMED: usize = 3;
    let imported = entries.iter().filter(|entry| entry.is_imported());
    let described = imported.filter_map(|entry| {
        let (provenance, node) = (entry.provenance?.name(), &entry.metadata()?.node);
        Some(format!("{} ({provenance}, from node {node:?})", entry.name))
    });
    let mut described: Vec<_> = described.collect();
    if described.len() > MAX_NAMED {
        let more = described.split_off(MAX_NAMED).len();
        described.push(format!("and {more} more"));
    }
    (!described.is_empty()).then(|| described.join(", "))
}

#[must_use]
pub fn candidate_from_metadata(name: &str, record: &BackupMetadata) -> BackupCandidate {
    BackupCandidate {
        name: name.into(),
        sequence: record.sequence,
        origin: record.origin.clone(),
        history_of: record.history_of.clone(),
        started_at: record.started_at,
        cluster_id: record.member.cluster_id.clone(),
        member_id: record.member.id.clone(),
        revision: record.snapshot.reached_revision(),
        cluster_uid: record.cluster.as_ref().map(|cluster| cluster.uid.clone()),
        recorded_incarnation: record
            .incarnation
            .as_ref()
            .map(|first| RecordedIncarnation {
                node: record.node.clone(),
                first: first.clone(),
                since: parse_backup_time(first).unwrap_or(record.started_at),
            }),
        restore: record.restore.clone(),
        keys: record.snapshot.total_keys,
        consistent_index: record.snapshot.consistent_index.filter(|index| *index > 0),
        incarnation: Some(0),
        verified: record.verified.contains(&Level::Content),
        held: false,
        disk_bytes: 0,
    }
}

/// Returns the disk usage of a file, or of the files in a directory.
pub(super) fn disk_bytes(path: &Path) -> u64 {
    let files = std::fs::read_dir(path).into_iter().flatten().flatten();
    let all = files
        .map(|file| file.metadata())
        .chain([path.symlink_metadata()]);
    all.flatten()
        .map(|metadata| os::fs::allocated_bytes(&metadata))
        .sum()
}
