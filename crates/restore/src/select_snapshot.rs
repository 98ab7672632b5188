//! Finds backups in a backup directory, by name or as `latest`.

use policy::metadata::BackupMetadata;
use policy::retention::rules::BackupCandidate;
use policy::select_latest;
use policy::select_latest::explain_selection;
use repository::directory::{Repository, RepositoryEntry, RepositoryEntryKind, RepositoryError};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use text::escape::counted;

#[derive(Debug, Clone)]
pub struct LatestBackup {
    pub entry: RepositoryEntry,
    /// An explanation of the choice, for the user.
    pub reason: String,
    /// Whether a newer backup was skipped because it is unreadable or unverified.
    pub is_fallback: bool,
    /// The newest backups of other incarnations, which the user could also mean.
    pub others: Vec<RepositoryEntry>,
    /// The revision that the change log leads to from each of these backups, by name.
    pub(crate) logged_until: BTreeMap<String, i64>,
}

impl LatestBackup {
    /// Returns the name and description of each candidate. Scripts get the first one.
    pub fn options(&self) -> Vec<(&str, String)> {
        let described = |entry: &RepositoryEntry| {
            let backup = entry.metadata().map(describe_backup).unwrap_or_default();
            match self.logged_until.get(&entry.name) {
                Some(revision) => format!("{backup}, with later changes up to revision {revision}"),
                None => backup,
            }
        };
        let all = std::iter::once(&self.entry).chain(&self.others);
        all.map(|entry| (entry.name.as_str(), described(entry)))
            .collect()
    }
}

/// The prompt for choosing between backups of different incarnations.
pub const INCARNATION_PROMPT: &str = "etcd was reset or restored between these backups, so they may contain very different data. \
     Which one do you want to use?";

/// Describes a backup so that the user can tell it from those of other incarnations.
#[must_use]
pub fn describe_backup(record: &BackupMetadata) -> String {
    let cluster = record
        .cluster
        .as_ref()
        .and_then(|cluster_info| cluster_info.created_at);
    let cluster = cluster.map(|at| format!("cluster created {}, ", at.strftime("%-d %B %Y")));
    format!(
        "{}{}, revision {}, backed up {}",
        cluster.unwrap_or_default(),
        counted(record.snapshot.total_keys, "key"),
        record.snapshot.revision,
        record.started_at.strftime("%Y-%m-%d %H:%M UTC")
    )
}

#[derive(Debug, thiserror::Error)]
pub enum SelectSnapshotError {
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error("{name:?} is neither an existing path nor the name of a backup in {}; run \
        `etcd-lifeboat list` to see the available backups", .root.display())]
    Unknown { name: OsString, root: PathBuf },
    #[error("no verified backup in {}; run `etcd-lifeboat list` for details", .root.display())]
    None { root: PathBuf },
    #[error("every verified backup in {} is of an empty etcd, so `latest` selects none of them. To use \
             one anyway, specify its name, such as {name}", .root.display())]
    OnlyEmpty { root: PathBuf, name: String },
    #[error("no verified backup of this cluster found in {}; run `etcd-lifeboat list` to see the \
             available backups", .root.display())]
    OtherCluster { root: PathBuf },
}

/// Resolves `latest` in the repository `root`. Both callbacks take a backup directory:
/// `is_same_cluster` tells whether it may belong to this cluster, and `cluster_uid` reads the cluster
/// UID from its data.
pub fn find_latest_backup(
    root: &Path,
    is_same_cluster: impl Fn(&Path) -> bool,
    cluster_uid: impl Fn(&Path) -> Option<String>,
) -> Result<Option<LatestBackup>, RepositoryError> {
    let repository = Repository::open(root)?;
    let entries = repository.entries()?;
    let all = repository.candidates(&entries, &|| ());
    let mut candidates = all.clone();
    let mut largest: Option<BackupCandidate> = None;
    loop {
        // Older metadata lacks the cluster UID.
        let uid = |backup: &BackupCandidate| {
            let recorded = backup.cluster_uid.clone();
            recorded.or_else(|| cluster_uid(&root.join(&backup.name)))
        };
        let Some(select_latest::LatestBackupChoice { best, others }) =
            select_latest::select_latest(&candidates, uid)
        else {
            return Ok(None);
        };
        let named = |name: &str| entries.iter().find(|entry| entry.name == name).cloned();
        let others = others.into_iter().map(|other| other.name.as_str());
        let others = others.filter(|name| is_same_cluster(&root.join(name)));
        if is_same_cluster(&root.join(&best.name)) {
            let unreadable = unreadable_backup_note(&entries, best);
            let is_skipped =
                |other: &BackupCandidate| !other.verified && other.order() > best.order();
            return Ok(named(&best.name).map(|entry| LatestBackup {
                entry,
                reason: explain_selection(best, &all)
                    + &foreign_backup_note(largest.as_ref(), best)
                    + &unreadable,
                is_fallback: !unreadable.is_empty() || all.iter().any(is_skipped),
                others: others.filter_map(named).collect(),
                logged_until: BTreeMap::new(),
            }));
        }
        let foreign = best.name.clone();
        if largest
            .as_ref()
            .is_none_or(|largest| largest.keys < best.keys)
        {
            largest = Some(best.clone());
        }
        candidates.retain(|backup| backup.name != foreign);
    }
}

/// Mentions a larger backup of another cluster, which a user who has just rebuilt the control plane
/// may want.
fn foreign_backup_note(foreign: Option<&BackupCandidate>, best: &BackupCandidate) -> String {
    let foreign = foreign.filter(|foreign| foreign.keys > best.keys);
    foreign.map_or_else(String::new, |foreign| {
        format!(
            ". Backup {} has more keys ({} versus {}) but was not selected. It belongs to a \
             different cluster or to an earlier installation with different certificates. To \
             restore it instead, specify it by name",
            foreign.name, foreign.keys, best.keys
        )
    })
}

/// Mentions a newer backup that was skipped for a corrupt or missing file. Its snapshot may still
/// be intact.
fn unreadable_backup_note(entries: &[RepositoryEntry], best: &BackupCandidate) -> String {
    let unreadable = entries
        .iter()
        .filter(|entry| matches!(entry.kind, RepositoryEntryKind::Unreadable(_)));
    let newest = unreadable.map(|entry| &entry.name).max();
    let newer = newest.filter(|name| **name > best.name);
    newer.map_or_else(String::new, |name| {
        format!(
            ". A newer backup, {name}, is unreadable. Run `etcd-lifeboat list` for details. You \
             can still restore from its snapshot file if that file passes `etcd-lifeboat verify`"
        )
    })
}

/// Returns the name of the verified backup that precedes `backup` in the same incarnation.
#[must_use]
pub fn previous_verified_backup(root: &Path, backup: &Path) -> Option<String> {
    let repository = Repository::open(root).ok()?;
    let candidates = repository.candidates(&repository.entries().ok()?, &|| ());
    let named = backup.file_name()?;
    let current = candidates
        .iter()
        .find(|other| named == other.name.as_str())?;
    let before = candidates.iter().filter(|other| {
        other.verified
            && other.incarnation.is_some()
            && other.incarnation == current.incarnation
            && other.order() < current.order()
    });
    let before = before.max_by_key(|other| other.order())?;
    Some(before.name.clone())
}

/// Explains why `latest` selects no backup.
pub(crate) fn no_latest_backup(root: &Path) -> SelectSnapshotError {
    let entries = match Repository::open(root).and_then(|all| all.entries()) {
        Ok(entries) => entries,
        Err(error) => return error.into(),
    };
    let verified = entries
        .iter()
        .filter_map(RepositoryEntry::candidate)
        .filter(|backup| backup.verified);
    let root = root.into();
    match verified.max_by_key(|backup| (backup.revision > 1, backup.sequence)) {
        None => SelectSnapshotError::None { root },
        Some(backup) if backup.revision <= 1 => SelectSnapshotError::OnlyEmpty {
            root,
            name: backup.name,
        },
        Some(_) => SelectSnapshotError::OtherCluster { root },
    }
}

/// Finds a backup by name. Corrupt backups match too, so that opening them reports the problem.
pub(crate) fn find_named_backup(name: &OsStr, root: &Path) -> Result<PathBuf, SelectSnapshotError> {
    let is_named = |entry: &RepositoryEntry| {
        name == entry.name.as_str()
            && matches!(
                entry.kind,
                RepositoryEntryKind::Backup(_) | RepositoryEntryKind::Unreadable(_)
            )
    };
    let entries = Repository::open(root).and_then(|all| all.entries());
    if entries.is_ok_and(|entries| entries.iter().any(is_named)) {
        return Ok(root.join(name));
    }
    Err(SelectSnapshotError::Unknown {
        name: name.into(),
        root: root.into(),
    })
}

/// Returns the snapshot's repository and the node's, which show the revisions that clients have
/// seen.
pub fn related_repositories(snapshot: &Path, root: &Path) -> Vec<PathBuf> {
    let canonical = snapshot.canonicalize().unwrap_or_else(|_| snapshot.into());
    // The repository is the parent of a backup directory, or the grandparent of its snapshot.
    let parents = canonical.ancestors().skip(1).take(2).map(Path::to_path_buf);
    let mut repositories: Vec<_> = parents.filter(|dir| has_backups(dir)).collect();
    // An unreadable repository is reported when its revisions are read.
    let is_unreadable = root.symlink_metadata().is_ok() && Repository::open(root).is_err();
    if (is_unreadable || has_backups(root))
        && !repositories.iter().any(|known| is_same_path(known, root))
    {
        repositories.push(root.into());
    }
    repositories
}

fn has_backups(dir: &Path) -> bool {
    let entries = Repository::open(dir).and_then(|all| all.entries());
    entries.is_ok_and(|all| all.iter().any(|entry| entry.metadata().is_some()))
}

pub(crate) fn is_same_path(left: &Path, right: &Path) -> bool {
    left.canonicalize().ok() == right.canonicalize().ok()
}
