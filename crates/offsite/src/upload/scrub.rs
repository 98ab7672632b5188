//! Scrubs packs and manifests in rotation, because a listing does not reveal corruption. Comparing
//! their hashes needs no private key.

use crate::format::{ObjectLossKind, ROOT, SidecarObjectKind, sha256_hex};
use crate::pack_listing::{PackListing, StoredPack, mark_corrupt};
use crate::store::{Store, StoreError, StoredObject};
use crate::upload_state::{ScrubTimes, TrackedBackup};
use disk::progress::ProgressMonitor;
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;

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
    listing: &PackListing,
    store: &dyn Store,
    (now, mut budget): (Timestamp, u64),
    monitor: &dyn ProgressMonitor,
) {
    let is_day_over = |since: Timestamp| now.duration_since(since).abs() >= DAY;
    let is_due = !packs.is_empty() && checked.is_scrub_due(now);
    if is_due {
        checked.turn_at = Some(now);
    }
    let mut failed = Vec::new();
    let mut has_read = false;
    for number in scrub_order(packs, listing, is_due) {
        let Some(pack) = packs.get_mut(&number) else {
            continue;
        };
        let Some(rest) = budget.checked_sub(pack.bytes) else {
            break;
        };
        budget = rest;
        match scrub_pack(pack, store) {
            Ok(None) => {
                has_read = true;
                pack.seen_at = Some(now);
                pack.found = None;
                pack.fails_since = None;
                pack.is_mark_wrong = listing.is_marked(&pack.key);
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
                    pack.found = Some((ObjectLossKind::Damaged, now));
                }
            }
        }
    }
}

/// Returns the pack numbers in scrub order: marked as corrupt, previously failed, then least
/// recently checked.
fn scrub_order(packs: &BTreeMap<u32, StoredPack>, listing: &PackListing, is_due: bool) -> Vec<u32> {
    let listed = packs.iter().filter(|(_, pack)| {
        let listed = listing.listed_loss(&pack.key, pack.bytes);
        listed.is_none() && (is_due || pack.has_unchecked_marker(listing))
    });
    let mut queue: Vec<_> = listed.collect();
    let fails = |pack: &StoredPack| pack.found.is_none() && pack.fails_since.is_some();
    queue.sort_by_key(|(_, pack)| {
        let checked_at = pack.seen_at.max(pack.found.map(|(_, at)| at));
        (
            !pack.has_unchecked_marker(listing),
            !fails(pack),
            checked_at,
        )
    });
    // The store may just have been slow on the days when this pack failed.
    let may_be_intact = |pack: &StoredPack| pack.found.is_some() && pack.fails_since.is_some();
    if let Some(first) = queue.iter().position(|(_, pack)| may_be_intact(pack)) {
        let first = queue.remove(first);
        queue.insert(0, first);
    }
    if queue.iter().any(|(_, pack)| pack.fails_since.is_some()) {
        // Read a good pack first, to learn whether the store serves anything.
        let is_good = |pack: &StoredPack| pack.found.is_none() && !fails(pack);
        if let Some(last) = queue.iter().rposition(|(_, pack)| is_good(pack)) {
            let last = queue.remove(last);
            queue.insert(0, last);
        }
    }
    queue.into_iter().map(|(number, _)| *number).collect()
}

/// Manifests are small, and there are about 80.
const DAILY_SCRUB_MANIFESTS: usize = 10;

/// Returns whether a manifest has a corruption marker that is newer than its last scrub.
pub(crate) fn has_unchecked_marker(tracked: &TrackedBackup, listed: &[StoredObject]) -> bool {
    let marker = SidecarObjectKind::Corrupt.name(&format!("{ROOT}/{}", tracked.manifest));
    let marker = listed.iter().find(|object| object.name == marker);
    marker.is_some_and(|marker| {
        tracked
            .read
            .is_none_or(|(at, _)| Some(at) < marker.written_at)
    })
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
    let mut queue: Vec<_> = copies.iter_mut().collect();
    queue.retain(|tracked| {
        tracked.object.is_some()
            && (checked.is_scrub_due(now) || has_unchecked_marker(tracked, listed))
    });
    // New manifests get no priority, because a day can add more than are scrubbed.
    queue.sort_by_key(|tracked| match tracked.read {
        _ if has_unchecked_marker(tracked, listed) => None,
        Some((at, _)) => Some(at),
        None => tracked.backed_up_at(),
    });
    let mut failures = 0;
    for tracked in queue.into_iter().take(DAILY_SCRUB_MANIFESTS) {
        let Some(sent) = &tracked.object else {
            continue;
        };
        let is_damaged = match store.get(&format!("{ROOT}/{}", tracked.manifest), sent.bytes) {
            Ok(object) => sha256_hex(&object) != sent.sha256,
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
        tracked.read = Some((now, is_damaged));
    }
}

fn scrub_pack(pack: &StoredPack, store: &dyn Store) -> Result<Option<ObjectLossKind>, StoreError> {
    let name = format!("{ROOT}/{}", pack.key);
    match store.get(&name, pack.bytes) {
        Ok(object) if sha256_hex(&object) == pack.sha256 => Ok(None),
        Ok(_) | Err(StoreError::TooLarge { .. }) => {
            mark_corrupt(store, &name);
            Ok(Some(ObjectLossKind::Damaged))
        }
        Err(StoreError::Missing { .. }) => Ok(Some(ObjectLossKind::Missing)),
        Err(StoreError::Archived { .. }) => Ok(Some(ObjectLossKind::Archived)),
        Err(error) => Err(error),
    }
}
