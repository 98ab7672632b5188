//! Uploads the final backup of a previous incarnation.
//!
//! A rebuilt cluster often has the same ID, so its backups displace the old ones, which expire
//! soon. Every version of `prune` goes by the expiry time in the name, so the final backup is
//! uploaded again under a name that expires in 13 months.

use crate::catalog::filter::Whose;
use crate::catalog::restorability::{Condition, conditions};
use crate::download::backup::copies;
use crate::encryption::Recipients;
use crate::format::{Holder, LineageId};
use crate::store::Store;
use crate::upload::backup::{Copied, Settings, cluster_of, copy_in, state_dir};
use crate::upload::source_check::is_whole;
use crate::upload_error::CopyError;
use crate::upload_state::State;
use disk::durable_file;
use disk::progress::Monitor;
use jiff::Timestamp;
use repository::directory::Backup;
use std::path::Path;

fn lineage_of(backup: &Backup, settings: &Settings<'_>) -> Result<LineageId, CopyError> {
    let recipients = settings.recipients.map_or("", Recipients::fingerprint);
    let (cluster, node) = (cluster_of(backup)?, &backup.record.node);
    Ok(LineageId::of_former(
        cluster,
        node,
        backup.name(),
        recipients,
    ))
}

/// Returns the `wanted` lineages that have a backup that needs no replacement. Asks the store,
/// because the local state may be lost.
fn stored(
    backup: &Backup,
    wanted: &[LineageId],
    store: &dyn Store,
) -> Result<Vec<LineageId>, CopyError> {
    let cluster = cluster_of(backup)?;
    let whose = Whose {
        node: Some(&Holder::of(cluster, &backup.record.node, LineageId(0)).node),
        cluster: Some(cluster),
    };
    let mut there = copies(store, &whose)?;
    there.retain(|copy| wanted.contains(&copy.key.holder.lineage));
    let is_lost =
        |condition: &Condition| matches!(condition, Condition::Lost(loss) if loss.needs_another());
    let conditions = conditions(store, &mut there)?;
    let whole = there
        .iter()
        .zip(&conditions)
        .filter(|(_, condition)| !is_lost(condition));
    Ok(whole.map(|(copy, _)| copy.key.holder.lineage).collect())
}

/// Uploads `last`, or else the first intact backup in `before`, unless the store has it. An
/// interrupted upload resumes on the next call.
pub(crate) fn copy(
    (last, before): (&Backup, &[Backup]),
    store: &dyn Store,
    states: &Path,
    settings: &Settings<'_>,
    monitor: &dyn Monitor,
) -> Result<Option<Copied>, CopyError> {
    let all = || std::iter::once(last).chain(before);
    let lineages = all().map(|backup| lineage_of(backup, settings));
    let lineages = lineages.collect::<Result<Vec<_>, _>>()?;
    let stored = stored(last, &lineages, store)?;
    // Use a separate state, so that uploads of the current incarnation are not blocked.
    let dir = state_dir(states, &format!("{} former", store.name()));
    let begun = State::read(&dir).map(|state| state.holder().lineage);
    let begun = begun.filter(|begun| lineages.contains(begun));
    for (backup, lineage) in all().zip(lineages) {
        if stored.contains(&lineage) {
            return Ok(None);
        }
        // Check first: an upload detects corruption only at its end, and each attempt would leave
        // objects for 13 months. A resumed upload skips the check to save time.
        if !begun.map_or_else(|| is_whole(backup, monitor), |begun| Ok(begun == lineage))? {
            continue;
        }
        let now = Timestamp::now();
        let copied = copy_in(&dir, Some(lineage), backup, store, settings, now, monitor);
        if matches!(copied, Ok(_) | Err(CopyError::Backup { .. })) {
            // The state is obsolete. If it cannot be removed, it is reused.
            let _ = durable_file::remove_dir(&dir);
        }
        return copied.map(Some);
    }
    Err(CopyError::Backup {
        name: last.name().into(),
        problem: "it is corrupt, and no earlier intact backup is available to upload \
                  instead. Check the disk for errors"
            .into(),
    })
}
