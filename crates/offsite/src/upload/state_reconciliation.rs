//! Reconciles the upload state with the store before an upload, so that lost data is sent again.

use crate::format::{LineageLabel, ObjectLossKind, OffsiteObjectKey, ROOT, format_key_time};
use crate::pack_listing::{PackListing, StoredPack, check_archives};
use crate::store::{Store, StoredObject};
use crate::upload::scrub::{DAILY_SCRUB_BYTES, has_unchecked_marker, scrub_manifests, scrub_packs};
use crate::upload::untracked_backups;
use crate::upload_error::UploadError;
use crate::upload_state::{TrackedBackup, UploadState};
use disk::progress::ProgressMonitor;
use jiff::{SignedDuration, Timestamp};
use repository::directory::StoredBackup;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The node's clock sets expiry times, but the store's clock enforces them.
const MAX_SKEW: SignedDuration = SignedDuration::from_mins(5);

/// Reconciles `state` with the store. Switches to a fresh state if `backup` does not belong in the
/// current lineage. Returns whether the last off-site backup is intact.
pub(crate) fn reconcile_state(
    backup: &StoredBackup,
    state: &mut UploadState,
    fresh: impl FnOnce() -> Result<UploadState, UploadError>,
    store: &dyn Store,
    dir: &Path,
    now: Timestamp,
    monitor: &dyn ProgressMonitor,
) -> Result<bool, UploadError> {
    let state_error = UploadError::state(dir);
    let mut manifests = Vec::new();
    // Uploads that a rollback made this disk forget may have expired by now.
    let since = state
        .last
        .as_ref()
        .map_or(now, |last| last.copied_at.min(now));
    for dir in OffsiteObjectKey::dirs("manifest", &state.lineage()) {
        manifests.extend(store.list_from(&dir, &format_key_time(since))?);
    }
    check_archives(store, &mut manifests);
    let listing = PackListing::load(store, &state.lineage(), now)?;
    check_clock(store)?;
    let is_listed = |key: &str| {
        let name = format!("{ROOT}/{key}");
        manifests.iter().any(|listed| listed.name == name)
    };
    let written = state.writing.take();
    if let Some(written) = written.filter(|written| is_listed(&written.copy.manifest)) {
        // The process stopped after writing the manifest but before recording that.
        state.commit_upload(written);
        state.write(dir).map_err(state_error)?;
    }
    let keys = manifests
        .iter()
        .filter_map(|listed| listed.name.parse::<OffsiteObjectKey>().ok());
    let tracked: BTreeSet<_> = state.copies.iter().map(|copy| &copy.manifest).collect();
    let untracked: Vec<_> = keys
        .filter(|key| !tracked.contains(&key.relative_name()))
        .collect();
    let next = (backup.name(), &LineageLabel::from_metadata(&backup.record));
    let ancestor = state.ancestor();
    let ends_lineage = match &ancestor {
        Some(last) => last.ends_lineage(&state.lineage(), next, untracked.iter()),
        None => !untracked.is_empty(),
    };
    if ends_lineage {
        let mut other = fresh()?;
        other.labeled = ancestor;
        // A final backup always has the same lineage. Starting over would resend all of it each
        // time.
        if other.lineage() != state.lineage() {
            *state = other;
        }
    }
    let is_unexpired =
        |key: &str| OffsiteObjectKey::parse_relative(key).is_some_and(|key| key.expires > now);
    state.copies.retain(|copy| is_unexpired(&copy.manifest));
    let mut packs = std::mem::take(&mut state.packs);
    packs.append(&mut state.lost);
    packs.retain(|_, pack| is_unexpired(&pack.key));
    scrub_manifests(&mut state.copies, &state.checked, &manifests, store, now);
    let mut read_bytes = 0;
    if state.checked.is_scrub_due(now) && !packs.is_empty() {
        let own = state.lineage();
        if let Ok(copies) = untracked_backups::list_node_backups(store, &own) {
            state.other_server = untracked_backups::find_other_server(&copies, &own, now);
            let read = &mut state.left_behind;
            read_bytes = untracked_backups::scrub_objects(store, &copies, &own, read, now, monitor);
        }
    }
    let budget = DAILY_SCRUB_BYTES - read_bytes;
    scrub_packs(
        &mut packs,
        &mut state.checked,
        &listing,
        store,
        (now, budget),
        monitor,
    );
    let losses = partition_packs(state, packs, &listing);
    state.checked.listed_at = Some(now);
    record_losses(state, &losses, &manifests, now);
    let is_last_intact = state.last.as_ref().is_some_and(|last| {
        let mut copies = state.copies.iter();
        let tracked = copies.find(|tracked| tracked.manifest == last.manifest);
        match tracked {
            Some(tracked) => tracked.lost.is_none(),
            // An older version uploaded the backup and did not record its packs.
            None => is_unexpired(&last.manifest) && is_listed(&last.manifest) && losses.is_empty(),
        }
    });
    state.write(dir).map_err(state_error)?;
    // Failed uploads leave files in the backup directory.
    state.remove_stale_unit_files(dir).map_err(state_error)?;
    Ok(is_last_intact)
}

/// Separates usable packs from lost ones. A lost pack can reappear, for example after a restore
/// from archive storage.
fn partition_packs(
    state: &mut UploadState,
    packs: BTreeMap<u32, StoredPack>,
    listing: &PackListing,
) -> BTreeMap<u32, ObjectLossKind> {
    let mut losses = BTreeMap::new();
    for (number, pack) in packs {
        match pack.loss(listing) {
            None => {
                state.packs.insert(number, pack);
            }
            Some(loss) => {
                losses.insert(number, loss);
                state.lost.insert(number, pack);
            }
        }
    }
    losses
}

/// Records which backups are not restorable.
fn record_losses(
    state: &mut UploadState,
    losses: &BTreeMap<u32, ObjectLossKind>,
    manifests: &[StoredObject],
    now: Timestamp,
) {
    for copy in &mut state.copies {
        let is_damaged = copy.is_manifest_corrupt() || has_unchecked_marker(copy, manifests);
        let TrackedBackup {
            manifest,
            packs,
            lost,
            object,
            ..
        } = copy;
        let name = format!("{ROOT}/{manifest}");
        let manifest_loss = match manifests.iter().find(|listed| listed.name == name) {
            None => Some(ObjectLossKind::Missing),
            Some(listed) if listed.is_archived => Some(ObjectLossKind::Archived),
            Some(listed) => {
                let is_other = object
                    .as_ref()
                    .is_some_and(|sent| sent.bytes != listed.bytes);
                (is_other || is_damaged).then_some(ObjectLossKind::Damaged)
            }
        };
        let is_needed = |number: &u32| {
            let mut ranges = packs.iter();
            ranges.any(|(first, last)| (first..=last).contains(&number))
        };
        let pack_losses = losses.iter().filter(|(number, _)| is_needed(number));
        let loss = pack_losses
            .map(|(_, loss)| *loss)
            .chain(manifest_loss)
            .min();
        let was_intact = lost.is_none();
        *lost = loss.map(|loss| (loss, lost.map_or(now, |(_, since)| since)));
        if was_intact
            && lost.is_some_and(|(loss, _)| loss.needs_replacement())
            && let Some(key) = OffsiteObjectKey::parse_relative(manifest)
        {
            state.marks.forget(key.class);
        }
    }
}

pub(crate) fn check_clock(store: &dyn Store) -> Result<(), UploadError> {
    let Some((store_time, local_time)) = store.clock() else {
        return Ok(());
    };
    let skew = store_time.duration_since(local_time);
    if skew.abs() > MAX_SKEW {
        return Err(UploadError::Clock {
            store: store.name(),
            skew,
        });
    }
    Ok(())
}
