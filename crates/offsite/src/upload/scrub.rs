//! Reads packs back by turns, because a list does not show what a store has damaged. Nobody needs a key to see whether a pack is what was sent.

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
/// So much is read back each day: less than 1 GiB a month, because some stores want money for it.
pub(crate) const READ_EACH_DAY: u64 = 33 << 20;
/// A copy waits for this, and each failure can take a minute. Who has no right to read learns it soon.
const MOST_FAILURES: usize = 3;

impl Checked {
    /// Whether a day is over since it last read.
    pub(crate) fn is_turn(&self, now: Timestamp) -> bool {
        let is_over = |since: Timestamp| now.duration_since(since).abs() >= DAY;
        self.turn_at.is_none_or(is_over)
    }
}

/// Once a day, reads the packs that have waited longest. What somebody calls damaged is read at once, before that is believed.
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
    // Otherwise the store is away, or the node has no right to read. It needs none.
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

/// What is read, by its number: what somebody calls damaged, what failed on the day before, and what has waited longest.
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
    // The store may only have been slow on the days on which this one failed.
    let may_be_whole = |pack: &StoredPack| pack.found.is_some() && pack.fails_since.is_some();
    if let Some(first) = waiting.iter().position(|(_, pack)| may_be_whole(pack)) {
        let first = waiting.remove(first);
        waiting.insert(0, first);
    }
    if waiting.iter().any(|(_, pack)| pack.fails_since.is_some()) {
        // The last good one shows whether the store gives anything.
        let is_good = |pack: &StoredPack| pack.found.is_none() && !fails(pack);
        if let Some(last) = waiting.iter().rposition(|(_, pack)| is_good(pack)) {
            let last = waiting.remove(last);
            waiting.insert(0, last);
        }
    }
    waiting.into_iter().map(|(number, _)| *number).collect()
}

/// How many manifests are read back each day. They are small, and there are some 80.
const MANIFESTS_EACH_DAY: usize = 10;

/// Whether a person has found a manifest damaged, and this node has not read it since.
pub(crate) fn is_noted(made: &Made, listed: &[StoredObject]) -> bool {
    let note = Beside::Damaged.name(&format!("{ROOT}/{}", made.manifest));
    let note = listed.iter().find(|found| found.name == note);
    note.is_some_and(|note| made.read.is_none_or(|(at, _)| Some(at) < note.written_at))
}

/// Reads the manifests that a person has found damaged, and once a day those that have waited longest.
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
    // New ones wait, too: there can be more of them each day than are read.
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
            // The list shows it.
            Err(StoreError::Missing { .. } | StoreError::Archived { .. }) => continue,
            // The node needs no right to read.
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
