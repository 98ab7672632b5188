//! Inspects a node's off-site backups that are not in its upload state. Most predate a loss of that
//! state, such as a cluster rebuild, and are scrubbed in rotation. Others may belong to another
//! server with the same names.

use crate::catalog::filter::Whose;
use crate::catalog::restorability::needs;
use crate::download::backup::{Copy, copies};
use crate::format::{Holder, ROOT, Sum, sum_of};
use crate::remote_packs::mark_damaged;
use crate::store::{Store, StoreError};
use disk::progress::Monitor;
use jiff::{SignedDuration, Timestamp};
use repository::directory::name_of;
use std::collections::BTreeMap;

/// Leaves part of the daily budget for the current lineage.
const READ_EACH_DAY: u64 = 16 << 20;
const MOST_FAILURES: usize = 3;
/// The upload waits for the scrub, and objects can be small.
const MOST_OBJECTS: usize = 100;
/// Each lineage costs several requests. A node starts only a few per year.
const MOST_LINEAGES: usize = 10;
/// A server that uploaded within this period is active.
const AT_WORK: SignedDuration = SignedDuration::from_hours(25);

/// Lists all backups with this node's name and cluster ID.
pub(crate) fn of_node(store: &dyn Store, own: &Holder) -> Result<Vec<Copy>, StoreError> {
    let whose = Whose {
        node: Some(&own.node),
        cluster: Some(own.cluster),
    };
    copies(store, &whose)
}

/// Returns the newest backup of another server that uploads concurrently. Servers with the same
/// name and addresses have the same IDs, even in different clusters.
pub(crate) fn of_other_server(copies: &[Copy], own: &Holder, now: Timestamp) -> Option<String> {
    let began = copies.iter().rfind(|copy| copy.key.holder == *own)?;
    let since = now.checked_sub(AT_WORK).ok().map(name_of)?;
    let is_beside = |copy: &&Copy| {
        copy.key.holder != *own && !copy.key.is_last_of_former() && copy.made > began.made
    };
    let newest = copies.iter().find(is_beside)?;
    (newest.made > since).then(|| newest.backup.clone())
}

/// Scrubs the least recently checked objects and marks corrupt ones, so that backups that need them
/// are not offered. `read` holds the last scrub time of each object. Returns the bytes read.
pub(crate) fn read_some(
    store: &dyn Store,
    copies: &[Copy],
    own: &Holder,
    read: &mut BTreeMap<String, Timestamp>,
    now: Timestamp,
    monitor: &dyn Monitor,
) -> u64 {
    let mut waiting = others(store, copies, own);
    read.retain(|key, _| waiting.contains_key(key));
    let (mut bytes, mut failures) = (0, 0);
    let mut order: Vec<_> = waiting.keys().cloned().collect();
    order.sort_by_key(|key| read.get(key).copied());
    for key in order.into_iter().take(MOST_OBJECTS) {
        let Some(sum) = waiting.remove(&key) else {
            continue;
        };
        bytes += sum.bytes;
        if bytes > READ_EACH_DAY || failures >= MOST_FAILURES || monitor.advance(0).is_break() {
            break;
        }
        let name = format!("{ROOT}/{key}");
        // Read twice before marking, because no later scrub removes the marker.
        let found = match is_whole(store, &name, &sum) {
            Ok(false) => is_whole(store, &name, &sum),
            found => found,
        };
        match found {
            Ok(true) => {}
            Ok(false) => drop(mark_damaged(store, &name)),
            // The listing already shows this.
            Err(StoreError::Missing { .. } | StoreError::Archived { .. }) => {}
            // Read permission is optional for nodes.
            Err(_) => {
                failures += 1;
                continue;
            }
        }
        read.insert(key, now);
    }
    bytes.min(READ_EACH_DAY)
}

fn is_whole(store: &dyn Store, name: &str, sum: &Sum) -> Result<bool, StoreError> {
    match store.get(name, sum.bytes) {
        Ok(object) => Ok(sum_of(&object) == sum.sha256),
        Err(StoreError::TooLarge { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns the checksums of the objects that the node's other lineages reference, by name.
fn others(store: &dyn Store, copies: &[Copy], own: &Holder) -> BTreeMap<String, Sum> {
    let mut lineages: BTreeMap<&Holder, Vec<&Copy>> = BTreeMap::new();
    for copy in copies.iter().filter(|copy| copy.key.holder != *own) {
        lineages.entry(&copy.key.holder).or_default().push(copy);
    }
    let mut newest_first: Vec<_> = lineages.into_values().collect();
    newest_first.sort_by_key(|copies| std::cmp::Reverse(copies.first().map(|copy| &copy.made)));
    let mut all = BTreeMap::new();
    for copies in newest_first.into_iter().take(MOST_LINEAGES) {
        if let Some(needs) = needs(store, &copies) {
            for copy in copies {
                all.extend(needs.sums(&copy.key.short()));
            }
        }
    }
    all
}
