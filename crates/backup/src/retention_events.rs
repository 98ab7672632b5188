//! Derives events from pruning and from comparing a new backup with the retained ones.

use super::events::BackupRunEvent;
use policy::metadata::BackupMetadata;
use repository::directory::{Repository, RepositoryError};
use repository::prune::PruneOutcome;

/// Returns an event if `new` belongs to a different incarnation than the previous verified backup.
/// A flawed backup never starts an incarnation.
pub(crate) fn detect_new_incarnation(
    repository: &Repository,
    new: &BackupMetadata,
) -> Option<BackupRunEvent> {
    if new.source_defect().is_some() {
        return None;
    }
    let mut newest = repository.local_entries().ok()?;
    newest.retain(|entry| entry.candidate().is_some_and(|one| one.verified));
    newest.truncate(2);
    let newest = repository.candidates(&newest, &|| ());
    let [now, before] = &newest[..] else {
        return None;
    };
    if now.cluster_id != before.cluster_id {
        return Some(BackupRunEvent::ClusterChanged {
            old_id: before.cluster_id.clone(),
            new_id: now.cluster_id.clone(),
        });
    }
    if now.member_id == before.member_id && now.revision < before.revision {
        return Some(BackupRunEvent::RevisionFell {
            before: before.revision,
            now: now.revision,
        });
    }
    let is_other = before.life.is_some() && now.life != before.life;
    is_other.then_some(BackupRunEvent::OtherData {
        revision: now.revision,
    })
}

pub(crate) fn prune_events(result: Result<PruneOutcome, RepositoryError>) -> Vec<BackupRunEvent> {
    let pruned = match result {
        Ok(pruned) => pruned,
        Err(error) => return vec![BackupRunEvent::PruneFailed(error.to_string())],
    };
    let taken_over = pruned
        .taken_over
        .into_iter()
        .map(BackupRunEvent::KeptAsHistory);
    let removed = pruned.removed.into_iter().map(BackupRunEvent::Removed);
    let failed = (!pruned.failed.is_empty()).then(|| pruned.failed.join("; "));
    let failed = failed.map(BackupRunEvent::PruneFailed);
    taken_over.chain(removed).chain(failed).collect()
}
