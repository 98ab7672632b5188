//! Classifies the entries of a repository.

use super::backup::Backup;
use super::names::{PARTIAL, RECORD_FILE, snapshot_file, time_of_name};
use super::provenance::Provenance;
use policy::metadata::{Level, Record};
use policy::retention::rules::{Candidate, RecordedIncarnation};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// A directory or file in a repository.
#[derive(Debug, Clone)]
pub struct Entry {
    pub name: String,
    pub kind: Kind,
    /// The disk space that the entry's files use, some of which may be shared.
    pub disk_bytes: u64,
    /// A held backup is never removed automatically.
    pub held: bool,
    /// Where the backup comes from. `None` if the entry is not a readable backup.
    pub provenance: Option<Provenance>,
    /// Whether it is an imported backup that ranks below the local ones for retention and reading.
    /// A directory without an ID, such as a volume or a collection of exports, holds nothing but
    /// copies, so only downloads rank lower there.
    pub is_secondary: bool,
}

#[derive(Debug, Clone)]
pub enum Kind {
    Backup(Box<Backup>),
    /// A backup with corrupt or missing files, and the reason. It is never removed automatically,
    /// because it may be the only one left.
    Unreadable(String),
    /// Something that etcd-lifeboat did not create, and never changes.
    Foreign,
    /// The directory of an unfinished or crashed backup run.
    Partial,
}

impl Kind {
    /// Classifies an entry. A backup is named after a time, and contains metadata or a snapshot.
    pub(super) fn of(path: &Path, name: &str) -> Kind {
        if name.starts_with(PARTIAL) {
            return Kind::Partial;
        }
        let exists = |file: &str| path.join(file).symlink_metadata().is_ok();
        if time_of_name(name).is_none() || !(exists(RECORD_FILE) || exists(&snapshot_file(name))) {
            return Kind::Foreign;
        }
        match Backup::open(path, name) {
            Ok(backup) => Kind::Backup(Box::new(backup)),
            Err(problem) => Kind::Unreadable(problem.0),
        }
    }
}

impl Entry {
    /// Returns whether this backup was taken elsewhere. It may belong to another cluster, so it
    /// must not be treated as a backup of this node.
    #[must_use]
    pub fn is_imported(&self) -> bool {
        self.provenance
            .is_some_and(|provenance| provenance != Provenance::Local)
    }

    #[must_use]
    pub fn backup(&self) -> Option<&Backup> {
        match &self.kind {
            Kind::Backup(backup) => Some(backup),
            _ => None,
        }
    }

    #[must_use]
    pub fn record(&self) -> Option<&Record> {
        self.backup().map(|backup| &backup.record)
    }

    /// Returns the candidate for a readable backup. Its incarnation is a placeholder, which
    /// `candidates` fills in.
    #[must_use]
    pub fn candidate(&self) -> Option<Candidate> {
        let candidate = candidate_of(&self.name, self.record()?);
        Some(Candidate {
            held: self.held,
            disk_bytes: self.disk_bytes,
            ..candidate
        })
    }
}

/// Names the imported backups among `entries` for a message. Returns `None` if there are none.
#[must_use]
pub fn describe_imported(entries: &[Entry]) -> Option<String> {
    const MAX_NAMED: usize = 3;
    let imported = entries.iter().filter(|entry| entry.is_imported());
    let described = imported.filter_map(|entry| {
        let (how, node) = (entry.provenance?.name(), &entry.record()?.node);
        Some(format!("{} ({how}, from node {node:?})", entry.name))
    });
    let mut described: Vec<_> = described.collect();
    if described.len() > MAX_NAMED {
        let more = described.split_off(MAX_NAMED).len();
        described.push(format!("and {more} more"));
    }
    (!described.is_empty()).then(|| described.join(", "))
}

#[must_use]
pub fn candidate_of(name: &str, record: &Record) -> Candidate {
    Candidate {
        name: name.into(),
        sequence: record.sequence,
        origin: record.origin.clone(),
        history_of: record.history_of.clone(),
        started_at: record.started_at,
        cluster_id: record.member.cluster_id.clone(),
        member_id: record.member.id.clone(),
        revision: record.snapshot.reached_revision(),
        cluster_uid: record.cluster.as_ref().map(|cluster| cluster.uid.clone()),
        recorded_life: record.life.as_ref().map(|first| RecordedIncarnation {
            node: record.node.clone(),
            first: first.clone(),
            since: time_of_name(first).unwrap_or(record.started_at),
        }),
        keys: record.snapshot.total_keys,
        consistent_index: record.snapshot.consistent_index.filter(|index| *index > 0),
        life: Some(0),
        verified: record.verified.contains(&Level::Content),
        held: false,
        disk_bytes: 0,
    }
}

/// Returns the disk usage of a file, or of the files in a directory.
pub(super) fn disk_bytes(path: &Path) -> u64 {
    const SECTOR_BYTES: u64 = 512;
    let own =
        std::fs::symlink_metadata(path).map_or(0, |metadata| metadata.blocks() * SECTOR_BYTES);
    let files = std::fs::read_dir(path).into_iter().flatten().flatten();
    files.fold(own, |sum, file| {
        sum + file
            .metadata()
            .map_or(0, |metadata| metadata.blocks() * SECTOR_BYTES)
    })
}
