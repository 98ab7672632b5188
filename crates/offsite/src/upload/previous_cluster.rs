//! The last copy of a former life of the cluster.
//!
//! A cluster that is built again often has the same ID. Its copies then take the place of the old ones, whose names say that they expire soon. All
//! versions of `prune` go by these names. So the last backup is sent once more, with a name that says 13 months.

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

/// The lineages of the node of a backup that have a copy which is not lost. The state may be lost, so the store says it.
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

/// Copies the last backup, or the first whole one of those before it, unless the store has that. Who is interrupted goes on the next time.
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
    // Copies of the running life must not wait, so this has a state of its own.
    let dir = state_dir(states, &format!("{} former", store.name()));
    let begun = State::read(&dir).map(|state| state.holder().lineage);
    let begun = begun.filter(|begun| lineages.contains(begun));
    for (backup, lineage) in all().zip(lineages) {
        if stored.contains(&lineage) {
            return Ok(None);
        }
        // A copy finds damage only at its end, and each try would send objects that stay for 13 months. One that goes on needs its time.
        if !begun.map_or_else(|| is_whole(backup, monitor), |begun| Ok(begun == lineage))? {
            continue;
        }
        let now = Timestamp::now();
        let copied = copy_in(&dir, Some(lineage), backup, store, settings, now, monitor);
        if matches!(copied, Ok(_) | Err(CopyError::Backup { .. })) {
            // It is not needed any more. What cannot be removed is used again.
            let _ = durable_file::remove_dir(&dir);
        }
        return copied.map(Some);
    }
    Err(CopyError::Backup {
        name: last.name().into(),
        problem: "the backup is corrupt, and no intact earlier backup was found to upload \
                  instead; check the disk for errors"
            .into(),
    })
}
