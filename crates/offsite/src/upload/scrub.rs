//! Scrubs packs and manifests in rotation, because a listing does not reveal corruption. Comparing
//! their hashes needs no private key.

use crate::format::{CompanionObject, ObjectLoss, ROOT};
use crate::pack_state::StoredPack;
use crate::remote_packs::{PackListing, mark_corrupt};
use crate::store::{Store, StoreError, StoredObject};
use crate::upload_state::{ScrubTimes, TrackedBackup};
use disk::progress::ProgressMonitor;
use jiff::{SignedDuration, Timestamp};
use ring::digest::{SHA256, digest};
use std::collections::BTreeMap;
use text::hex::hex;

const DAY: SignedDuration = SignedDuration::from_hours(24);
/// Less than 1 GiB per month, because some providers charge for downloads.
pub(crate) const DAILY_SCRUB_BYTES: u64 = 33 << 20;
/// The upload waits for the scrub, and each failure can take a minute. This also ends the scrub
/// early without read permission.
const MAX_FAILURES: usize = 3;

impl ScrubTimes {
    /// Returns whether a day has passed since the last scrub.
    pub(crate) fn is_scrub_due(&self, now: Timestamp) -> bool {
        let is_over = |since: Timestamp| now.duration_since(since).abs() >= DAY;
        self.turn_at.is_none_or(is_over)
    }
}

/// Once a day, scrubs the least recently checked packs. A pack with a new corruption marker is
/// checked immediately, before the marker is trusted.
pub(crate) fn scrub_packs(
    packs: &mut BTreeMap<u32, StoredPack>,
    checked: &mut ScrubTimes,
    stored: &PackListing,
    store: &dyn Store,
    (now, mut left): (Timestamp, u64),
    monitor: &dyn ProgressMonitor,
) {
    let is_day_over = |since: Timestamp| now.duration_since(since).abs() >= DAY;
    let is_turn = !packs.is_empty() && checked.is_scrub_due(now);
    if is_turn {
        checked.turn_at = Some(now);
    }
    let mut failed = Vec::new();
    let mut has_read = false;
    for number in scrub_order(packs, stored, is_turn) {
        let Some(pack) = packs.get_mut(&number) else {
            continue;
        };
        let Some(rest) = left.checked_sub(pack.bytes) else {
            break;
        };
        left = rest;
        match scrub_pack(pack, store) {
            Ok(None) => {
                has_read = true;
                pack.seen_at = Some(now);
                pack.found = None;
                pack.fails_since = None;
                pack.is_mark_wrong = stored.is_marked(&pack.key);
            }
            Ok(Some(loss)) => {
                pack.found = Some((loss, now));
                pack.is_mark_wrong = false;
            }
            Err(_) => failed.push(number),
        }
        if failed.len() >= MAX_FAILURES || monitor.advance(0).is_break() {
            break;
        }
    }
    // If nothing was readable, the store is down or the node lacks the optional read permission.
    if has_read {
        checked.read_at = Some(now);
        for number in failed {
            if let Some(pack) = packs.get_mut(&number) {
                let since = *pack.fails_since.get_or_insert(now);
                if is_day_over(since) {
                    pack.found = Some((ObjectLoss::Damaged, now));
                }
            }
        }
    }
}

/// Returns the pack numbers in scrub order: marked as corrupt, previously failed, then least
/// recently checked.
fn scrub_order(packs: &BTreeMap<u32, StoredPack>, stored: &PackListing, is_turn: bool) -> Vec<u32> {
    let listed = packs.iter().filter(|(_, pack)| {
        let listed = stored.listed_loss(&pack.key, pack.bytes);
        listed.is_none() && (is_turn || pack.has_unchecked_marker(stored))
    });
    let mut waiting: Vec<_> = listed.collect();
    let fails = |pack: &StoredPack| pack.found.is_none() && pack.fails_since.is_some();
    waiting.sort_by_key(|(_, pack)| {
        let looked_at = pack.seen_at.max(pack.found.map(|(_, at)| at));
        (!pack.has_unchecked_marker(stored), !fails(pack), looked_at)
    });
    // The store may just have been slow on the days when this pack failed.
    let may_be_whole = |pack: &StoredPack| pack.found.is_some() && pack.fails_since.is_some();
    if let Some(first) = waiting.iter().position(|(_, pack)| may_be_whole(pack)) {
        let first = waiting.remove(first);
        waiting.insert(0, first);
    }
    if waiting.iter().any(|(_, pack)| pack.fails_since.is_some()) {
        // Read a good pack first, to learn whether the store serves anything.
        let is_good = |pack: &StoredPack| pack.found.is_none() && !fails(pack);
        if let Some(last) = waiting.iter().rposition(|(_, pack)| is_good(pack)) {
            let last = waiting.remove(last);
            waiting.insert(0, last);
        }
    }
    waiting.into_iter().map(|(number, _)| *number).collect()
}

/// Manifests are small, and there are about 80.
const DAILY_SCRUB_MANIFESTS: usize = 10;

/// Returns whether a manifest has a corruption marker that is newer than its last scrub.
pub(crate) fn has_unchecked_marker(made: &TrackedBackup, listed: &[StoredObject]) -> bool {
    let note = CompanionObject::Damaged.name(&format!("{ROOT}/{}", made.manifest));
    let note = listed.iter().find(|found| found.name == note);
    note.is_some_and(|note| made.read.is_none_or(|(at, _)| Some(at) < note.written_at))
}

/// Scrubs the manifests that are marked as corrupt and, once a day, the least recently checked
/// ones.
pub(crate) fn scrub_manifests(
    copies: &mut [TrackedBackup],
    checked: &ScrubTimes,
    listed: &[StoredObject],
    store: &dyn Store,
    now: Timestamp,
) {
    let mut waiting: Vec<_> = copies.iter_mut().collect();
    waiting.retain(|made| {
        made.object.is_some() && (checked.is_scrub_due(now) || has_unchecked_marker(made, listed))
    });
    // New manifests get no priority, because a day can add more than are scrubbed.
    waiting.sort_by_key(|made| match made.read {
        _ if has_unchecked_marker(made, listed) => None,
        Some((at, _)) => Some(at),
        None => made.backed_up_at(),
    });
    let mut failures = 0;
    for made in waiting.into_iter().take(DAILY_SCRUB_MANIFESTS) {
        let Some(sent) = &made.object else {
            continue;
        };
        let is_damaged = match store.get(&format!("{ROOT}/{}", made.manifest), sent.bytes) {
            Ok(object) => hex(digest(&SHA256, &object).as_ref()) != sent.sha256,
            Err(StoreError::TooLarge { .. }) => true,
            // The listing already shows this.
            Err(StoreError::Missing { .. } | StoreError::Archived { .. }) => continue,
            // Read permission is optional for nodes.
            Err(_) if failures + 1 >= MAX_FAILURES => return,
            Err(_) => {
                failures += 1;
                continue;
            }
        };
        made.read = Some((now, is_damaged));
    }
}

fn scrub_pack(pack: &StoredPack, store: &dyn Store) -> Result<Option<ObjectLoss>, StoreError> {
    let name = format!("{ROOT}/{}", pack.key);
    match store.get(&name, pack.bytes) {
        Ok(object) if hex(digest(&SHA256, &object).as_ref()) == pack.sha256 => Ok(None),
        Ok(_) | Err(StoreError::TooLarge { .. }) => {
            mark_corrupt(store, &name);
            Ok(Some(ObjectLoss::Damaged))
        }
        Err(StoreError::Missing { .. }) => Ok(Some(ObjectLoss::Missing)),
        Err(StoreError::Archived { .. }) => Ok(Some(ObjectLoss::Archived)),
        Err(error) => Err(error),
    }
}
