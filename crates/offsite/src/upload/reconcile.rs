//! Reconciles the upload state with the store before an upload, so that lost data is sent again.

use crate::format::Loss;
use crate::format::{Key, Kind, ROOT, time_text};
use crate::pack_state::StoredPack;
use crate::remote_packs::{Stored, check_archives};
use crate::store::{Store, StoredObject};
use crate::upload::scrub::{READ_EACH_DAY, is_noted, read_manifests, read_some};
use crate::upload::untracked;
use crate::upload_error::CopyError;
use crate::upload_state::{Made, State};
use disk::progress::Monitor;
use jiff::{SignedDuration, Timestamp};
use repository::directory::{Backup, time_of_name};
use std::collections::BTreeMap;
use std::path::Path;

/// The node's clock sets expiry times, but the store's clock enforces them.
const MAX_SKEW: SignedDuration = SignedDuration::from_mins(5);

pub(crate) struct Resumed {
    pub(crate) state: State,
    /// Whether the last off-site backup is intact.
    pub(crate) is_last_whole: bool,
}

/// Reconciles `state` with the store. Switches to a fresh state if another machine has continued
/// this lineage.
pub(crate) fn resume(
    mut state: State,
    fresh: impl FnOnce() -> Result<State, CopyError>,
    store: &dyn Store,
    dir: &Path,
    now: Timestamp,
    monitor: &dyn Monitor,
) -> Result<Resumed, CopyError> {
    let state_error = |source| CopyError::State {
        dir: dir.into(),
        source,
    };
    let mut manifests = Vec::new();
    for dir in Key::dirs("manifest", &state.holder()) {
        manifests.extend(store.list_from(&dir, &time_text(now))?);
    }
    check_archives(store, &mut manifests);
    let stored = Stored::packs(store, &state.holder(), now)?;
    check_clock(store)?;
    let is_there = |key: &str| {
        let name = format!("{ROOT}/{key}");
        manifests.iter().any(|found| found.name == name)
    };
    let written = state.writing.take();
    if let Some(written) = written.filter(|written| is_there(&written.copy.manifest)) {
        // The process stopped after writing the manifest but before recording that.
        state.copied(written);
        state.write(dir).map_err(state_error)?;
    }
    let newest = manifests.iter().filter_map(|found| found.name.parse().ok());
    let newest = newest.filter_map(|key: Key| match key.kind {
        Kind::Manifest { backup, .. } => Some(backup),
        Kind::Pack { .. } => None,
    });
    let own = state.last.as_ref().map(|copy| copy.backup.clone());
    if newest.max() > own {
        // Another machine uses a clone of this state, or the disk was rolled back. Each continues
        // in its own lineage.
        let other = fresh()?;
        // A final backup always has the same lineage. Starting over would resend all of it each
        // time.
        if other.holder() != state.holder() {
            state = other;
        }
    }
    let stays = |key: &str| Key::parse_short(key).is_some_and(|key| key.expires > now);
    state.copies.retain(|copy| stays(&copy.manifest));
    let mut packs = std::mem::take(&mut state.packs);
    packs.append(&mut state.lost);
    packs.retain(|_, pack| stays(&pack.key));
    read_manifests(&mut state.copies, &state.checked, &manifests, store, now);
    let mut read_bytes = 0;
    if state.checked.is_turn(now) && !packs.is_empty() {
        let own = state.holder();
        if let Ok(copies) = untracked::of_node(store, &own) {
            state.other_server = untracked::of_other_server(&copies, &own, now);
            let read = &mut state.left_behind;
            read_bytes = untracked::read_some(store, &copies, &own, read, now, monitor);
        }
    }
    let left = READ_EACH_DAY - read_bytes;
    read_some(
        &mut packs,
        &mut state.checked,
        &stored,
        store,
        (now, left),
        monitor,
    );
    let losses = sort_out(&mut state, packs, &stored);
    state.checked.listed_at = Some(now);
    note_losses(&mut state, &losses, &manifests, now);
    let is_last_whole = state.last.as_ref().is_some_and(|last| {
        let mut copies = state.copies.iter();
        let made = copies.find(|made| made.manifest == last.manifest);
        match made {
            Some(made) => made.lost.is_none(),
            // An older version uploaded the backup and did not record its packs.
            None => is_there(&last.manifest) && losses.is_empty(),
        }
    });
    state.write(dir).map_err(state_error)?;
    // Failed uploads leave files in the backup directory.
    state.sweep(dir).map_err(state_error)?;
    Ok(Resumed {
        state,
        is_last_whole,
    })
}

/// Separates usable packs from lost ones. A lost pack can reappear, for example after a restore
/// from archive storage.
fn sort_out(
    state: &mut State,
    packs: BTreeMap<u32, StoredPack>,
    stored: &Stored,
) -> BTreeMap<u32, Loss> {
    let mut losses = BTreeMap::new();
    for (number, pack) in packs {
        match pack.loss(stored) {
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
fn note_losses(
    state: &mut State,
    losses: &BTreeMap<u32, Loss>,
    manifests: &[StoredObject],
    now: Timestamp,
) {
    for copy in &mut state.copies {
        let is_damaged = copy.is_damaged() || is_noted(copy, manifests);
        let Made {
            manifest,
            packs,
            lost,
            object,
            ..
        } = copy;
        let name = format!("{ROOT}/{manifest}");
        let of_manifest = match manifests.iter().find(|found| found.name == name) {
            None => Some(Loss::Missing),
            Some(found) if found.is_archived => Some(Loss::Archived),
            Some(found) => {
                let is_other = object
                    .as_ref()
                    .is_some_and(|sent| sent.bytes != found.bytes);
                (is_other || is_damaged).then_some(Loss::Damaged)
            }
        };
        let is_needed = |number: &u32| {
            let mut rows = packs.iter();
            rows.any(|(first, last)| (first..=last).contains(&number))
        };
        let of_packs = losses.iter().filter(|(number, _)| is_needed(number));
        let loss = of_packs.map(|(_, loss)| *loss).chain(of_manifest).min();
        let was_whole = lost.is_none();
        *lost = loss.map(|loss| (loss, lost.map_or(now, |(_, since)| since)));
        if was_whole
            && lost.is_some_and(|(loss, _)| loss.needs_another())
            && let Some(key) = Key::parse_short(manifest)
        {
            state.marks.forget(key.class);
        }
    }
}

fn check_clock(store: &dyn Store) -> Result<(), CopyError> {
    let Some((theirs, ours)) = store.clock() else {
        return Ok(());
    };
    let skew = theirs.duration_since(ours);
    if skew.abs() > MAX_SKEW {
        return Err(CopyError::Clock {
            store: store.name(),
            skew,
        });
    }
    Ok(())
}

/// Returns whether the cluster was reset or restored under the same ID since the last upload. The
/// lost cluster's backups must not be pruned as if they were older backups of the new one.
pub(crate) fn is_built_again(state: &State, backup: &Backup) -> bool {
    const DAY: SignedDuration = SignedDuration::from_hours(24);
    let last = state.last.as_ref();
    last.is_some_and(|last| {
        let record = &backup.record;
        let is_later = *backup.name() > *last.backup && record.life != state.life;
        // The revision may already be higher, or have been bumped by a restore. But a node that
        // retains no backups records a new incarnation every time.
        let began = state.life.as_deref().and_then(time_of_name);
        let lasted = began.zip(time_of_name(&last.backup));
        let has_lasted = lasted.is_some_and(|(began, last)| last.duration_since(began) >= DAY);
        is_later
            && (has_lasted && record.life.is_some() || record.snapshot.revision < last.revision)
    })
}
