//! Determines whether clusters succeeded each other on the same nodes. A restore changes the
//! cluster ID, but not the node names.

use crate::catalog::backups::OffsiteBackup;
use std::collections::{BTreeMap, BTreeSet};

/// Returns whether all backups belong to one cluster across its restores and rebuilds.
pub fn is_single_succession<'c>(oldest_first: impl Iterator<Item = &'c OffsiteBackup>) -> bool {
    let mut of_node = BTreeMap::new();
    let mut of_any = None;
    let (mut changes, mut changes_of_nodes) = (BTreeSet::new(), BTreeSet::new());
    for copy in oldest_first {
        let cluster = copy.key.lineage.cluster;
        let change = |before: Option<u64>| Some((before.filter(|id| *id != cluster)?, cluster));
        changes_of_nodes.extend(change(of_node.insert(&copy.key.lineage.node, cluster)));
        // An ID can recur, because etcd derives it from addresses. But a restore never yields the
        // same ID twice, so a repeated transition means concurrent clusters.
        if change(of_any.replace(cluster)).is_some_and(|change| !changes.insert(change)) {
            return false;
        }
    }
    // A transition that no node made means unrelated clusters or a stale node.
    changes.is_subset(&changes_of_nodes)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::format::OffsiteObjectKey;

    /// Builds backups from node, cluster, hour and revision.
    pub(crate) fn copies(all: &[(&str, u64, u32, i64)]) -> Vec<OffsiteBackup> {
        let copy = |(node, cluster, hour, revision): &(&str, u64, u32, i64)| {
            let backup = format!("2027-01-01_{hour:02}0000");
            let name = format!(
                "h/manifest/{cluster:016x}/{node}-0000000000000001/20270102T150405Z/{backup}-r{revision}.age"
            );
            OffsiteBackup {
                key: OffsiteObjectKey::parse_relative(&name).unwrap(),
                created: backup.clone(),
                backup,
                revision: *revision,
                bytes: 1,
                is_marked: false,
                arrived_at: None,
                member: None,
                cluster: None,
            }
        };
        all.iter().map(copy).collect()
    }

    /// Each word is a node and its cluster, oldest first.
    fn is_one(words: &str) -> bool {
        let words = words.split(' ').map(|word| word.split_at(1));
        let all: Vec<_> = words
            .map(|(node, id)| (node, id.parse().unwrap(), 0, 1))
            .collect();
        is_single_succession(copies(&all).iter())
    }

    #[test]
    fn restored_or_rebuilt_cluster_is_one_succession() {
        for line in ["a1 b1", "a1 b1 b2 a2 a3", "a1 a2 a1 a3 a1", "a1 b1 c2 a2"] {
            assert!(is_one(line), "{line}");
        }
    }

    #[test]
    fn concurrent_clusters_are_not_one_succession() {
        assert!(!is_one("a1 b2"));
        assert!(!is_one("a1 a2 a1 a2"));
        // A restore left one node behind.
        assert!(!is_one("a1 c1 a2 c1"));
        // A machine has moved from one cluster to the other.
        assert!(!is_one("a1 m1 b2 m2 a1"));
    }
}
