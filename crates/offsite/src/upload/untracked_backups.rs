//! Inspects a node's off-site backups that are not in its upload state. Most predate a loss of that
//! state, such as a cluster rebuild, and are scrubbed in rotation. Others may belong to another
//! server with the same names.

use crate::catalog::backups::{OffsiteBackup, list_backups};
use crate::catalog::filter::OffsiteFilter;
use crate::catalog::restorability::load_lineage_references;
use crate::format::{ObjectChecksum, ROOT, UploadLineage, short_sha256};
use crate::pack_listing::mark_corrupt;
use crate::store::{Store, StoreError};
use disk::progress::ProgressMonitor;
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;

/// Leaves part of the daily budget for the current lineage.
const DAILY_SCRUB_BYTES: u64 = 16 << 20;
const MAX_FAILURES: usize = 3;
/// The upload waits for the scrub, and objects can be small.
const MAX_OBJECTS: usize = 100;
/// Each lineage costs several requests. A node starts only a few per year.
const MAX_LINEAGES: usize = 10;
/// A server that uploaded within this period is active.
const ACTIVE_WINDOW: SignedDuration = SignedDuration::from_hours(25);

/// Lists all backups with this node's name and cluster ID.
pub(crate) fn list_node_backups(
    store: &dyn Store,
    own: &UploadLineage,
) -> Result<Vec<OffsiteBackup>, StoreError> {
    let filter = OffsiteFilter {
        node: Some(&own.node),
        cluster: Some(own.cluster),
        lineage: None,
    };
    list_backups(store, &filter)
}

/// Returns the newest backup of another server that uploads concurrently. Servers with the same
/// name and addresses have the same IDs, even in different clusters.
pub(crate) fn find_other_server(
    copies: &[OffsiteBackup],
    own: &UploadLineage,
    now: Timestamp,
) -> Option<String> {
    let first = copies.iter().rfind(|copy| copy.key.lineage == *own)?;
    let since = now.checked_sub(ACTIVE_WINDOW).ok()?;
    let is_concurrent = |copy: &&OffsiteBackup| {
        copy.key.lineage != *own && !copy.key.is_final_backup() && copy.created > first.created
    };
    let newest = copies.iter().find(is_concurrent)?;
    (newest.created > since).then(|| newest.backup.clone())
}

/// Scrubs the least recently checked objects and marks corrupt ones, so that backups that need them
/// are not offered. `read` holds the last scrub time of each object. Returns the bytes read.
pub(crate) fn scrub_objects(
    store: &dyn Store,
    copies: &[OffsiteBackup],
    own: &UploadLineage,
    read: &mut BTreeMap<String, Timestamp>,
    now: Timestamp,
    monitor: &dyn ProgressMonitor,
) -> u64 {
    let pending = untracked_objects(store, copies, own);
    read.retain(|key, _| pending.contains_key(key));
    let (mut bytes, mut failures) = (0, 0);
    let mut order: Vec<_> = pending.into_iter().collect();
    order.sort_by_key(|(key, _)| read.get(key).copied());
    for (key, checksum) in order.into_iter().take(MAX_OBJECTS) {
        bytes += checksum.bytes;
        if bytes > DAILY_SCRUB_BYTES || failures >= MAX_FAILURES || monitor.advance(0).is_break() {
            break;
        }
        let name = format!("{ROOT}/{key}");
        // Read twice before marking, because no later scrub removes the marker.
        let result = match is_object_intact(store, &name, &checksum) {
            Ok(false) => is_object_intact(store, &name, &checksum),
            result => result,
        };
        match result {
            Ok(true) => {}
            Ok(false) => drop(mark_corrupt(store, &name)),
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
    bytes.min(DAILY_SCRUB_BYTES)
}

fn is_object_intact(
    store: &dyn Store,
    name: &str,
    checksum: &ObjectChecksum,
) -> Result<bool, StoreError> {
    match store.get(name, checksum.bytes) {
        Ok(object) => Ok(short_sha256(&object) == checksum.sha256),
        Err(StoreError::TooLarge { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns the checksums of the objects that the node's other lineages reference, by name.
fn untracked_objects(
    store: &dyn Store,
    copies: &[OffsiteBackup],
    own: &UploadLineage,
) -> BTreeMap<String, ObjectChecksum> {
    let mut lineages: BTreeMap<&UploadLineage, Vec<&OffsiteBackup>> = BTreeMap::new();
    for copy in copies.iter().filter(|copy| copy.key.lineage != *own) {
        lineages.entry(&copy.key.lineage).or_default().push(copy);
    }
    let mut newest_first: Vec<_> = lineages.into_values().collect();
    newest_first.sort_by_key(|copies| std::cmp::Reverse(copies.first().map(|copy| copy.created)));
    let mut all = BTreeMap::new();
    for copies in newest_first.into_iter().take(MAX_LINEAGES) {
        if let Some(references) = load_lineage_references(store, &copies) {
            for copy in copies {
                all.extend(references.checksums(&copy.key.relative_name()));
            }
        }
    }
    all
}
