//! What a node knows before it makes a copy: its state, compared with what the store has. What is lost is sent again with the next copy.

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

/// What expires is decided by the clock of the node, and removed by that of the store.
const MAX_SKEW: SignedDuration = SignedDuration::from_mins(5);

pub(crate) struct Resumed {
    pub(crate) state: State,
    /// Whether the store still has everything of the last copy.
    pub(crate) is_last_whole: bool,
}

/// Goes on with a state, or with a fresh one if another machine has gone on with this one.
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
        // The process ended after its last step and before it could note that.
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
        // Another machine writes with a copy of this state, or the disk was set back. Each goes on with a lineage of its own.
        let other = fresh()?;
        // The last copy of a former cluster always has the same lineage. To begin again would send all of it each time.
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
            // An older program has made it, and did not note what it needs.
            None => is_there(&last.manifest) && losses.is_empty(),
        }
    });
    state.write(dir).map_err(state_error)?;
    // Copies that failed have left files, in the place of the backups.
    state.sweep(dir).map_err(state_error)?;
    Ok(Resumed {
        state,
        is_last_whole,
    })
}

/// Sorts out which packs can be used. What was lost can be there again, for example because somebody has restored it from an archive.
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

/// Notes which copies cannot come back.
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

/// Whether the cluster has begun again since the last copy, and with the same ID. The copies of the lost one must not go as if they were older ones
/// of this.
pub(crate) fn is_built_again(state: &State, backup: &Backup) -> bool {
    const DAY: SignedDuration = SignedDuration::from_hours(24);
    let last = state.last.as_ref();
    last.is_some_and(|last| {
        let record = &backup.record;
        let is_later = *backup.name() > *last.backup && record.life != state.life;
        // It can have passed the old revision already, or a restore has raised it. But a node that keeps no backup names a new life each time.
        let began = state.life.as_deref().and_then(time_of_name);
        let lasted = began.zip(time_of_name(&last.backup));
        let has_lasted = lasted.is_some_and(|(began, last)| last.duration_since(began) >= DAY);
        is_later
            && (has_lasted && record.life.is_some() || record.snapshot.revision < last.revision)
    })
}
