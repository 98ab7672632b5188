//! Groups the off-site backups of individual nodes into backups of a cluster, across its restores.

use crate::catalog::backups::OffsiteBackup;
use jiff::SignedDuration;
use repository::directory::parse_backup_time;
use std::collections::{BTreeMap, BTreeSet};

/// The window within which the nodes of a cluster take their staggered backups.
pub const GROUP_WINDOW: SignedDuration = SignedDuration::from_mins(15);

/// Groups backups that different nodes took at about the same time. Input and output are newest
/// first.
#[must_use]
pub fn group_by_cluster_backup(copies: Vec<OffsiteBackup>) -> Vec<Vec<OffsiteBackup>> {
    let mut backups: Vec<Vec<OffsiteBackup>> = Vec::new();
    for copy in copies {
        // Only the last group of a cluster can still be incomplete.
        let last = backups.iter_mut().rev().find(|backup| {
            let first = backup.first();
            first.is_some_and(|first| !is_other_cluster(&copy, first))
        });
        if last.as_ref().is_some_and(|last| is_duplicate(&copy, last)) {
            continue;
        }
        match last.filter(|last| belongs_to_group(&copy, last)) {
            Some(last) => last.push(copy),
            None => backups.push(vec![copy]),
        }
    }
    backups
}

/// Returns whether the group already has this backup, which may have been uploaded again for other
/// keys or as the final backup of an incarnation.
fn is_duplicate(copy: &OffsiteBackup, backup: &[OffsiteBackup]) -> bool {
    let id = |copy: &OffsiteBackup| {
        (
            copy.key.lineage.node.clone(),
            copy.backup.clone(),
            copy.revision,
        )
    };
    backup.iter().any(|other| id(other) == id(copy))
}

/// Returns the final backup of the previous incarnation that `copy` belongs to, judging by names.
/// `last` holds the final backups of all previous incarnations.
#[must_use]
pub fn final_backup_of_incarnation<'c>(
    copy: &OffsiteBackup,
    last: &[&'c OffsiteBackup],
) -> Option<&'c OffsiteBackup> {
    let lineage = &copy.key.lineage;
    let of_node = last.iter().filter(|last| {
        let other = &last.key.lineage;
        (other.cluster, &other.node) == (lineage.cluster, &lineage.node)
    });
    let after = of_node.filter(|last| last.backup >= copy.backup);
    after.min_by_key(|last| &last.backup).copied()
}

fn belongs_to_group(copy: &OffsiteBackup, backup: &[OffsiteBackup]) -> bool {
    let time = |copy: &OffsiteBackup| parse_backup_time(&copy.created);
    let apart = backup.first().and_then(time).zip(time(copy));
    let node = &copy.key.lineage.node;
    apart.is_some_and(|(newest, own)| newest.duration_since(own).abs() <= GROUP_WINDOW)
        && backup.iter().all(|other| {
            // Independent servers with default addresses have the same IDs.
            let is_same_member = copy.member.is_some() && other.member == copy.member;
            other.key.lineage.node != *node
                && !is_same_member
                && !is_other_cluster(copy, other)
                && can_share_history(other.revision, copy.revision)
        })
}

/// Returns whether two backups are known to belong to different clusters.
pub fn is_other_cluster(one: &OffsiteBackup, other: &OffsiteBackup) -> bool {
    let known = one.cluster.as_ref().zip(other.cluster.as_ref());
    one.key.lineage.cluster != other.key.lineage.cluster
        || known.is_some_and(|(one, other)| one != other)
}

/// Returns whether revisions taken within 15 minutes can belong to one history. A reset cluster is
/// far behind, and a restored one can be far ahead.
pub(crate) fn can_share_history(newer: i64, older: i64) -> bool {
    /// etcd commits about 10,000 revisions per second.
    const MAX_REVISION_GAP: i64 = 100_000_000;
    newer >= older / 2 && newer.saturating_sub(older) < MAX_REVISION_GAP
}

/// Returns whether all backups belong to one cluster across its restores and rebuilds. A restore
/// changes the cluster ID, but not the node names.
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
    use crate::format::{OffsiteObjectKey, OffsiteObjectKind, UploadLineageId};

    fn copy(node: &str, cluster: u64, backup: &str) -> OffsiteBackup {
        let revision = 7;
        let mut key: OffsiteObjectKey = "lifeboat1/h/manifest/0000000000000001/n-0000000000000001/20270102T150405Z/2026-12-21_030000-r7.age"
            .parse()
            .unwrap();
        key.lineage.node = node.into();
        key.lineage.cluster = cluster;
        key.kind = OffsiteObjectKind::Manifest {
            backup: backup.into(),
            revision,
        };
        OffsiteBackup {
            key,
            backup: backup.into(),
            revision,
            created: backup.into(),
            bytes: 1,
            is_marked: false,
            arrived_at: None,
            member: None,
            cluster: None,
        }
    }

    #[test]
    fn node_backups_are_grouped_by_cluster() {
        let all = [
            ("a", 1, "2026-12-21_040130"),
            ("c", 1, "2026-12-21_040100"),
            ("x", 2, "2026-12-21_040050"),
            ("b", 1, "2026-12-21_040010"),
            // An hour earlier, one node was down.
            ("b", 1, "2026-12-21_030100"),
            ("a", 1, "2026-12-21_030000"),
            ("c", 1, "2026-12-21_010000"),
            // Two backups in quick succession.
            ("c", 1, "2026-12-21_005900"),
        ];
        let copies = all.map(|(node, cluster, name)| copy(node, cluster, name));
        let backups = group_by_cluster_backup(copies.to_vec());
        let nodes = backups.iter().map(|backup| {
            let nodes = backup.iter().map(|copy| copy.key.lineage.node.as_str());
            nodes.collect::<String>()
        });
        assert_eq!(nodes.collect::<Vec<_>>(), ["acb", "x", "ba", "c", "c"]);
    }

    #[test]
    fn different_clusters_with_same_id_are_not_grouped() {
        let newer = copy("a", 1, "2026-12-21_040130");
        let older = copy("b", 1, "2026-12-21_040100");
        let backups = |newer: &OffsiteBackup, older: &OffsiteBackup| {
            let all = vec![newer.clone(), older.clone()];
            group_by_cluster_backup(all).len()
        };
        assert_eq!(backups(&newer, &older), 1);
        // A member that lags slightly has the same history.
        let at = |copy: &OffsiteBackup, revision| OffsiteBackup {
            revision,
            ..copy.clone()
        };
        assert_eq!(backups(&at(&newer, 300), &at(&older, 303)), 1);
        assert_eq!(backups(&at(&newer, 7), &at(&older, 303)), 2);
        assert_eq!(backups(&at(&newer, 1_000_000_303), &at(&older, 303)), 2);
        let of = |copy: &OffsiteBackup, cluster: &str| OffsiteBackup {
            cluster: Some(cluster.into()),
            ..copy.clone()
        };
        assert_eq!(backups(&of(&newer, "one"), &of(&older, "one")), 1);
        assert_eq!(backups(&of(&newer, "one"), &of(&older, "other")), 2);
        assert_eq!(backups(&of(&newer, "one"), &older), 1);
    }

    #[test]
    fn backups_up_to_a_final_backup_are_of_previous_cluster() {
        let mut end = copy("a", 1, "2026-12-21_040000");
        end.key.lineage.id = UploadLineageId::for_final_backup(1, "a", &end.backup, "");
        let last = [&end];
        let ended = |node, cluster, name| {
            let found = final_backup_of_incarnation(&copy(node, cluster, name), &last);
            found.is_some()
        };
        assert!(ended("a", 1, "2026-12-21_040000") && ended("a", 1, "2026-12-01_000000"));
        assert!(!ended("a", 1, "2026-12-21_040001"));
        assert!(!ended("b", 1, "2026-12-01_000000") && !ended("a", 2, "2026-12-01_000000"));
        // A backup that was uploaded twice counts once.
        let both = vec![end.clone(), copy("a", 1, "2026-12-21_040000")];
        assert_eq!(group_by_cluster_backup(both), [[end]]);
    }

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
