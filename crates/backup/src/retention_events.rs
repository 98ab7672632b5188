//! Derives events from pruning and from comparing a new backup with the retained ones.

use super::events::RunEvent;
use policy::metadata::Record;
use repository::directory::{Repository, RepositoryError};
use repository::prune::Pruned;

/// Returns an event if `new` belongs to a different incarnation than the previous verified backup.
/// A flawed backup never starts an incarnation.
pub(crate) fn began_again(repository: &Repository, new: &Record) -> Option<RunEvent> {
    if new.flaw().is_some() {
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
        return Some(RunEvent::ClusterChanged {
            old_id: before.cluster_id.clone(),
            new_id: now.cluster_id.clone(),
        });
    }
    if now.member_id == before.member_id && now.revision < before.revision {
        return Some(RunEvent::RevisionFell {
            before: before.revision,
            now: now.revision,
        });
    }
    let is_other = before.life.is_some() && now.life != before.life;
    is_other.then_some(RunEvent::OtherData {
        revision: now.revision,
    })
}

pub(crate) fn events(result: Result<Pruned, RepositoryError>) -> Vec<RunEvent> {
    let pruned = match result {
        Ok(pruned) => pruned,
        Err(error) => return vec![RunEvent::PruneFailed(error.to_string())],
    };
    let taken_over = pruned.taken_over.into_iter().map(RunEvent::KeptAsHistory);
    let removed = pruned.removed.into_iter().map(RunEvent::Removed);
    let failed = (!pruned.failed.is_empty()).then(|| pruned.failed.join("; "));
    let failed = failed.map(RunEvent::PruneFailed);
    taken_over.chain(removed).chain(failed).collect()
}
