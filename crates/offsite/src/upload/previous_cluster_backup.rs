//! Uploads the final backup of a previous incarnation.
//!
//! A rebuilt cluster often has the same ID, so its backups displace the old ones, which expire
//! soon. Every version of `prune` goes by the expiry time in the name, so the final backup is
//! uploaded again under a name that expires in 13 months.

use crate::catalog::restorability::{Restorability, check_restorability};
use crate::encryption::AgeRecipients;
use crate::format::{UploadLineage, UploadLineageId};
use crate::store::Store;
use crate::upload::backup::{
    UploadOutcome, UploadSettings, parse_cluster_id, state_dir, upload_with_state,
};
use crate::upload::local_integrity_check::is_backup_intact;
use crate::upload::untracked_backups::list_node_backups;
use crate::upload_error::UploadError;
use crate::upload_state::UploadState;
use disk::durable_file;
use disk::progress::ProgressMonitor;
use jiff::Timestamp;
use repository::directory::StoredBackup;
use std::path::Path;

fn final_backup_lineage(
    backup: &StoredBackup,
    settings: &UploadSettings<'_>,
) -> Result<UploadLineageId, UploadError> {
    let recipients = settings.recipients.map_or("", AgeRecipients::fingerprint);
    let (cluster, node) = (parse_cluster_id(backup)?, &backup.record.node);
    Ok(UploadLineageId::for_final_backup(
        cluster,
        node,
        backup.name(),
        recipients,
    ))
}

/// Returns the `lineages` that have a backup that needs no replacement. Asks the store,
/// because the local state may be lost.
fn uploaded_lineages(
    backup: &StoredBackup,
    lineages: &[UploadLineageId],
    store: &dyn Store,
) -> Result<Vec<UploadLineageId>, UploadError> {
    let cluster = parse_cluster_id(backup)?;
    let own = UploadLineage::new(cluster, &backup.record.node, UploadLineageId(0));
    let mut uploaded = list_node_backups(store, &own)?;
    uploaded.retain(|copy| lineages.contains(&copy.key.lineage.id));
    let is_lost = |condition: &Restorability| matches!(condition, Restorability::Lost(loss) if loss.needs_replacement());
    let conditions = check_restorability(store, &uploaded)?;
    let intact = uploaded
        .iter()
        .zip(&conditions)
        .filter(|(_, condition)| !is_lost(condition));
    Ok(intact.map(|(copy, _)| copy.key.lineage.id).collect())
}

/// Uploads `last`, or else the first intact backup in `fallbacks`, unless the store has it. An
/// interrupted upload resumes on the next call.
pub(crate) fn upload_final_backup(
    (last, fallbacks): (&StoredBackup, &[StoredBackup]),
    store: &dyn Store,
    state_root: &Path,
    settings: &UploadSettings<'_>,
    monitor: &dyn ProgressMonitor,
) -> Result<Option<UploadOutcome>, UploadError> {
    let all = || std::iter::once(last).chain(fallbacks);
    let lineages = all().map(|backup| final_backup_lineage(backup, settings));
    let lineages = lineages.collect::<Result<Vec<_>, _>>()?;
    let stored = uploaded_lineages(last, &lineages, store)?;
    // Use a separate state, so that uploads of the current incarnation are not blocked.
    let dir = state_dir(state_root, &format!("{} former", store.name()));
    let unfinished = UploadState::read(&dir).map(|state| state.lineage().id);
    let unfinished = unfinished.filter(|unfinished| lineages.contains(unfinished));
    for (backup, lineage) in all().zip(lineages) {
        if stored.contains(&lineage) {
            return Ok(None);
        }
        // Check first: an upload detects corruption only at its end, and each attempt would leave
        // objects for 13 months. A resumed upload skips the check to save time.
        if !unfinished.map_or_else(
            || is_backup_intact(backup, monitor),
            |unfinished| Ok(unfinished == lineage),
        )? {
            continue;
        }
        let now = Timestamp::now();
        let outcome = upload_with_state(&dir, Some(lineage), backup, store, settings, now, monitor);
        if matches!(outcome, Ok(_) | Err(UploadError::Backup { .. })) {
            // The state is obsolete. If it cannot be removed, it is reused.
            let _ = durable_file::remove_recursive(&dir);
        }
        return outcome.map(Some);
    }
    let problem = "it is corrupt, and no earlier intact backup is available to upload \
                   instead. Check the disk for errors";
    Err(UploadError::backup(last, problem))
}
