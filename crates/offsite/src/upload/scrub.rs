//! Scrubs packs and manifests in rotation, because a listing does not reveal corruption. Comparing
//! their hashes needs no private key.

use crate::format::Loss;
use crate::format::{Beside, ROOT};
use crate::pack_state::StoredPack;
use crate::remote_packs::{Stored, mark_damaged};
use crate::store::{Store, StoreError, StoredObject};
use crate::upload_state::{Checked, Made};
use disk::progress::Monitor;
use jiff::{SignedDuration, Timestamp};
use ring::digest::{SHA256, digest};
use std::collections::BTreeMap;
use text::hex::hex;

const DAY: SignedDuration = SignedDuration::from_hours(24);
/// Less than 1 GiB per month, because some providers charge for downloads.
pub(crate) const READ_EACH_DAY: u64 = 33 << 20;
/// The upload waits for the scrub, and each failure can take a minute. This also ends the scrub
/// early without read permission.
const MOST_FAILURES: usize = 3;

impl Checked {
    /// Returns whether a day has passed since the last scrub.
    pub(crate) fn is_turn(&self, now: Timestamp) -> bool {
        let is_over = |since: Timestamp| now.duration_since(since).abs() >= DAY;
        self.turn_at.is_none_or(is_over)
    }
}

/// Once a day, scrubs the least recently checked packs. A pack with a new corruption marker is
/// checked immediately, before the marker is trusted.
pub(crate) fn read_some(
    packs: &mut BTreeMap<u32, StoredPack>,
    checked: &mut Checked,
    stored: &Stored,
    store: &dyn Store,
    (now, mut left): (Timestamp, u64),
    monitor: &dyn Monitor,
) {
    let is_day_over = |since: Timestamp| now.duration_since(since).abs() >= DAY;
    let is_turn = !packs.is_empty() && checked.is_turn(now);
    if is_turn {
        checked.turn_at = Some(now);
    }
    let mut failed = Vec::new();
    let mut has_read = false;
    for number in in_order(packs, stored, is_turn) {
        let Some(pack) = packs.get_mut(&number) else {
            continue;
        };
        let Some(rest) = left.checked_sub(pack.bytes) else {
            break;
        };
        left = rest;
        match read(pack, store) {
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
        if failed.len() >= MOST_FAILURES || monitor.advance(0).is_break() {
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
                    pack.found = Some((Loss::Damaged, now));
                }
            }
        }
    }
}

/// Returns the pack numbers in scrub order: marked as corrupt, previously failed, then least
/// recently checked.
fn in_order(packs: &BTreeMap<u32, StoredPack>, stored: &Stored, is_turn: bool) -> Vec<u32> {
    let listed = packs.iter().filter(|(_, pack)| {
        let listed = stored.listed_loss(&pack.key, pack.bytes);
        listed.is_none() && (is_turn || pack.is_doubted(stored))
    });
    let mut waiting: Vec<_> = listed.collect();
    let fails = |pack: &StoredPack| pack.found.is_none() && pack.fails_since.is_some();
    waiting.sort_by_key(|(_, pack)| {
        let looked_at = pack.seen_at.max(pack.found.map(|(_, at)| at));
        (!pack.is_doubted(stored), !fails(pack), looked_at)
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
const MANIFESTS_EACH_DAY: usize = 10;

/// Returns whether a manifest has a corruption marker that is newer than its last scrub.
pub(crate) fn is_noted(made: &Made, listed: &[StoredObject]) -> bool {
    let note = Beside::Damaged.name(&format!("{ROOT}/{}", made.manifest));
    let note = listed.iter().find(|found| found.name == note);
    note.is_some_and(|note| made.read.is_none_or(|(at, _)| Some(at) < note.written_at))
}

/// Scrubs the manifests that are marked as corrupt and, once a day, the least recently checked
/// ones.
pub(crate) fn read_manifests(
    copies: &mut [Made],
    checked: &Checked,
    listed: &[StoredObject],
    store: &dyn Store,
    now: Timestamp,
) {
    let mut waiting: Vec<_> = copies.iter_mut().collect();
    waiting
        .retain(|made| made.object.is_some() && (checked.is_turn(now) || is_noted(made, listed)));
    // New manifests get no priority, because a day can add more than are scrubbed.
    waiting.sort_by_key(|made| match made.read {
        _ if is_noted(made, listed) => None,
        Some((at, _)) => Some(at),
        None => made.backed_up_at(),
    });
    let mut failures = 0;
    for made in waiting.into_iter().take(MANIFESTS_EACH_DAY) {
        let Some(sent) = &made.object else {
            continue;
        };
        let is_damaged = match store.get(&format!("{ROOT}/{}", made.manifest), sent.bytes) {
            Ok(object) => hex(digest(&SHA256, &object).as_ref()) != sent.sha256,
            Err(StoreError::TooLarge { .. }) => true,
            // The listing already shows this.
            Err(StoreError::Missing { .. } | StoreError::Archived { .. }) => continue,
            // Read permission is optional for nodes.
            Err(_) if failures + 1 >= MOST_FAILURES => return,
            Err(_) => {
                failures += 1;
                continue;
            }
        };
        made.read = Some((now, is_damaged));
    }
}

fn read(pack: &StoredPack, store: &dyn Store) -> Result<Option<Loss>, StoreError> {
    let name = format!("{ROOT}/{}", pack.key);
    match store.get(&name, pack.bytes) {
        Ok(object) if hex(digest(&SHA256, &object).as_ref()) == pack.sha256 => Ok(None),
        Ok(_) | Err(StoreError::TooLarge { .. }) => {
            mark_damaged(store, &name);
            Ok(Some(Loss::Damaged))
        }
        Err(StoreError::Missing { .. }) => Ok(Some(Loss::Missing)),
        Err(StoreError::Archived { .. }) => Ok(Some(Loss::Archived)),
        Err(error) => Err(error),
    }
}
