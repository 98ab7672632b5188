//! Looks at the copies of a node that are not in its state. Most are from before it has lost that state, as when its cluster was built again: some of them are
//! read back each day. Others can be those of another server with the same names.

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

/// The node also reads its own copies.
const READ_EACH_DAY: u64 = 16 << 20;
const MOST_FAILURES: usize = 3;
/// A copy waits for this, and objects can be small.
const MOST_OBJECTS: usize = 100;
/// Each takes some requests. A node begins again a few times in a year.
const MOST_LINEAGES: usize = 10;
/// A server that has copied within this time still works.
const AT_WORK: SignedDuration = SignedDuration::from_hours(25);

/// All copies with the names of this node.
pub(crate) fn of_node(store: &dyn Store, own: &Holder) -> Result<Vec<Copy>, StoreError> {
    let whose = Whose {
        node: Some(&own.node),
        cluster: Some(own.cluster),
    };
    copies(store, &whose)
}

/// The newest copy of another server that copies side by side with this one. Servers with the same name and the same addresses have the same IDs, also if they
/// are of different clusters.
pub(crate) fn of_other_server(copies: &[Copy], own: &Holder, now: Timestamp) -> Option<String> {
    let began = copies.iter().rfind(|copy| copy.key.holder == *own)?;
    let since = now.checked_sub(AT_WORK).ok().map(name_of)?;
    let is_beside = |copy: &&Copy| {
        copy.key.holder != *own && !copy.key.is_last_of_former() && copy.made > began.made
    };
    let newest = copies.iter().find(is_beside)?;
    (newest.made > since).then(|| newest.backup.clone())
}

/// Reads the objects that have waited longest, and marks those that are damaged, so that nobody is offered a copy that needs them. `read` has when each of them
/// was read. Returns how many bytes that were.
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
        // Nobody reads it again to take a mark back, so one wrong answer of the store is not enough.
        let found = match is_whole(store, &name, &sum) {
            Ok(false) => is_whole(store, &name, &sum),
            found => found,
        };
        match found {
            Ok(true) => {}
            Ok(false) => drop(mark_damaged(store, &name)),
            // The list shows it.
            Err(StoreError::Missing { .. } | StoreError::Archived { .. }) => {}
            // The node needs no right to read.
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

/// What the other copies of this node need, by their names.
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
