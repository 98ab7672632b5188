//! Decides which objects can be deleted.
//!
//! An expired backup is deleted only while something that replaces it is still being uploaded.
//! Otherwise it may be all that is left of a cluster.

use crate::catalog::backups::{MAX_UPLOAD_GAP, OffsiteBackup};
use crate::catalog::cluster_history::{Catalog, ClusterHistory};
use crate::catalog::filter::OffsiteFilter;
use crate::catalog::node_history::NodeHistory;
use crate::catalog::resolve::CatalogEntry;
use crate::format::{OffsiteObjectKey, UploadLineage};
use jiff::{SignedDuration, Timestamp};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Time for a restore in progress to finish.
pub(crate) const GRACE: SignedDuration = SignedDuration::from_hours(24);
/// The possible last backup of a lost cluster is retained as long as that of a previous cluster.
const LINEAGE_END_RETENTION: SignedDuration = SignedDuration::from_hours(400 * 24);
/// The limit is per node. A node that keeps losing its state starts a lineage with every upload.
const MAX_LINEAGE_ENDS: usize = 16;
/// Each check costs a request. A regularly pruned lineage has fewer backups.
const MAX_INTACT_CHECKS: usize = 200;

/// The packs that a backup references.
pub struct RequiredPacks {
    pub packs: BTreeSet<String>,
    /// Whether one of the packs or the manifest is missing or corrupt.
    pub is_broken: bool,
}

pub fn is_past_grace(key: &OffsiteObjectKey, now: Timestamp) -> bool {
    now.duration_since(key.expires) > GRACE
}

fn is_uploading(node: &NodeHistory, now: Timestamp) -> bool {
    // A backup dated in the future is no sign of activity, and a successor uploads the final one.
    let counts = |backup: &&OffsiteBackup| {
        (-GRACE..=MAX_UPLOAD_GAP).contains(&now.duration_since(backup.created))
    };
    let recent = node.backups().filter(counts);
    let newest = recent.max_by_key(|backup| (backup.created, backup.key.expires));
    !node.has_ended && newest.is_some_and(|newest| newest.key.expires > now)
}

impl Catalog {
    /// Returns the `keys` that are not needed at `now`. `needed` returns the references of a
    /// backup, if they are known.
    pub fn prunable_objects<'k>(
        &self,
        keys: &'k [OffsiteObjectKey],
        needed: &dyn Fn(&OffsiteObjectKey) -> Option<RequiredPacks>,
        now: Timestamp,
    ) -> Vec<&'k OffsiteObjectKey> {
        let active: Vec<_> = self
            .nodes()
            .filter(|(_, node)| is_uploading(node, now))
            .collect();
        let is_replaced = |history: &ClusterHistory, node: &NodeHistory| {
            active.iter().any(|(new, own)| {
                if new.id == history.id {
                    return own.shares_node(node);
                }

                // Unrelated servers with default addresses have the same IDs, so the name must match.
                history.nodes.iter().any(|old| own.shares_node(old))
                    && self.is_closed(history)
                    && self.leads_to(history, new)
            })
        };
        // The expired manifests that remain, with their packs.
        let mut retained: BTreeMap<&UploadLineage, Vec<_>> = BTreeMap::new();
        let (mut ends, mut pruned) = (Vec::new(), BTreeSet::new());
        for (history, node) in self.nodes() {
            let is_replaced = is_replaced(history, node);
            for segment in node.segments() {
                let own = retained.entry(&segment.last.key.lineage).or_default();
                let ended = self.replaced_at(history).unwrap_or(segment.last.created);
                pruned.extend(is_replaced.then_some(&segment.last.key.lineage));
                if !is_replaced {
                    own.extend(segment.backups().map(|backup| (&backup.key, None)));
                } else if now.duration_since(ended) < LINEAGE_END_RETENTION {
                    ends.push((
                        segment,
                        history.is_previous() && node.last() == &segment.last,
                    ));
                }
            }
        }
        // The end of a lineage also holds the label that links it to the one before.
        ends.sort_by_key(|(segment, _)| Reverse(segment.last.created));
        let mut per_node: BTreeMap<&str, usize> = BTreeMap::new();
        for (segment, is_lost_cluster) in ends {
            let count = per_node.entry(segment.last.node()).or_default();
            *count += 1;
            let has_expired = segment.backups().any(|own| is_past_grace(&own.key, now));
            if !has_expired || *count > MAX_LINEAGE_ENDS && !is_lost_cluster {
                continue;
            }
            // A broken last backup remains too, because any writer can mark an object as corrupt.
            let own = retained.entry(&segment.last.key.lineage).or_default();
            for backup in segment.backups().take(MAX_INTACT_CHECKS) {
                let packs = needed(&backup.key);
                let is_broken = packs.as_ref().map(|packs| packs.is_broken);
                if is_broken != Some(true) || *backup == segment.last {
                    own.push((&backup.key, packs));
                }
                if is_broken != Some(true) {
                    break;
                }
            }
        }
        let is_needed = |key: &OffsiteObjectKey| match retained.get(&key.lineage) {
            Some(_) if !pruned.contains(&key.lineage) => true,
            Some(manifests) => manifests.iter().any(|(manifest, needed)| match needed {
                _ if key.is_manifest() => *manifest == key,
                Some(needed) => needed.packs.contains(&key.relative_name()),
                None => key.expires >= manifest.expires,
            }),
            // The packs of an upload that never finished, or whose manifests may be recoverable.
            None => active
                .iter()
                .all(|(_, node)| node.last().node() != key.lineage.node),
        };
        keys.iter()
            .filter(|key| is_past_grace(key, now) && !is_needed(key))
            .collect()
    }

    /// Returns the node histories to choose from if `--forget` would affect more than one cluster.
    pub fn forget_conflicts(&self, filter: &OffsiteFilter<'_>) -> Vec<CatalogEntry<'_>> {
        let mut entries = self.entries(filter);
        entries.dedup_by_key(|entry| entry.node.id);
        let clusters = entries
            .iter()
            .map(|own| (own.node.cluster_id(), self.first_open(own.history).id));
        if clusters.collect::<BTreeSet<_>>().len() < 2 {
            return Vec::new();
        }
        entries
    }
}
