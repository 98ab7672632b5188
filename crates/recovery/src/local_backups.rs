//! Finds the backups that are stored on this node.

use policy::metadata::RecordedClusterMember;
use repository::directory::{Repository, RepositoryEntry};
use restore::find_latest_backup;
use std::path::Path;

/// Returns the verified backup with the most recent data of this node's cluster. `cluster_uid`
/// reads the cluster's UID from a backup.
pub(super) fn best_backup(
    backup_path: &Path,
    is_same_cluster: impl Fn(&Path) -> bool,
    cluster_uid: impl Fn(&Path) -> Option<String>,
) -> Option<RepositoryEntry> {
    let latest = find_latest_backup(backup_path, is_same_cluster, cluster_uid);
    latest.ok().flatten().map(|latest| latest.entry)
}

/// Returns this node's member as recorded in its newest backup.
pub(super) fn recorded_member(backup_path: &Path) -> Option<RecordedClusterMember> {
    let entries = Repository::open(backup_path).and_then(|repository| repository.entries());
    let entries = entries.ok()?;
    let records = entries
        .iter()
        .filter_map(|entry| Some((entry.metadata()?, entry)));
    // Use an imported backup only if this node has taken none, as on a new machine.
    let (newest, _) = records
        .max_by_key(|(record, entry)| (!entry.is_secondary, record.sequence, &entry.name))?;
    let mut members = newest.members.iter();
    let local = members.find(|member| member.id == newest.member.id)?;
    Some(local.clone()).filter(|local| !local.name.is_empty() && !local.peer_urls.is_empty())
}
