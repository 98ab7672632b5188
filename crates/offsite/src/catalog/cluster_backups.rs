//! Copies of one cluster that belong together: each node copies a backup of its own, and all of them are one backup of the cluster.

use crate::download::backup::Copy;
use jiff::SignedDuration;
use repository::directory::time_of_name;

/// Nodes make and copy their backups one after another.
pub const TOGETHER: SignedDuration = SignedDuration::from_mins(15);

/// Puts copies together that different nodes have made at about the same time. Takes them newest first, and keeps that order.
#[must_use]
pub fn of_clusters(copies: Vec<Copy>) -> Vec<Vec<Copy>> {
    let mut backups: Vec<Vec<Copy>> = Vec::new();
    for copy in copies {
        // A cluster has at most one backup that is not complete yet: the last one.
        let last = backups.iter_mut().rev().find(|backup| {
            let first = backup.first();
            first.is_some_and(|first| !is_other_cluster(&copy, first))
        });
        if last.as_ref().is_some_and(|last| repeats(&copy, last)) {
            continue;
        }
        match last.filter(|last| belongs(&copy, last)) {
            Some(last) => last.push(copy),
            None => backups.push(vec![copy]),
        }
    }
    backups
}

/// Whether this is the same backup once more: for other keys, or because it is the last one of a former life.
fn repeats(copy: &Copy, backup: &[Copy]) -> bool {
    let id = |copy: &Copy| {
        (
            copy.key.holder.node.clone(),
            copy.backup.clone(),
            copy.revision,
        )
    };
    backup.iter().any(|other| id(other) == id(copy))
}

/// The last copy of the former life that a copy is of, as far as the names show it. `last` are the last copies of all former lives.
#[must_use]
pub fn end_of_life<'c>(copy: &Copy, last: &[&'c Copy]) -> Option<&'c Copy> {
    let holder = &copy.key.holder;
    let of_node = last.iter().filter(|last| {
        let other = &last.key.holder;
        (other.cluster, &other.node) == (holder.cluster, &holder.node)
    });
    let after = of_node.filter(|last| last.backup >= copy.backup);
    after.min_by_key(|last| &last.backup).copied()
}

fn belongs(copy: &Copy, backup: &[Copy]) -> bool {
    let time = |copy: &Copy| time_of_name(&copy.made);
    let apart = backup.first().and_then(time).zip(time(copy));
    let node = &copy.key.holder.node;
    apart.is_some_and(|(newest, own)| newest.duration_since(own).abs() <= TOGETHER)
        && backup.iter().all(|other| {
            // Servers of their own have the same IDs if nobody has set their addresses.
            let is_same_member = copy.member.is_some() && other.member == copy.member;
            other.key.holder.node != *node
                && !is_same_member
                && !is_other_cluster(copy, other)
                && has_one_history(other.revision, copy.revision)
        })
}

/// Whether two copies are of different clusters, as far as that is known.
#[must_use]
pub fn is_other_cluster(one: &Copy, other: &Copy) -> bool {
    let known = one.cluster.as_ref().zip(other.cluster.as_ref());
    one.key.holder.cluster != other.key.holder.cluster
        || known.is_some_and(|(one, other)| one != other)
}

/// Whether two backups of a quarter of an hour can be of one history of changes, by their revisions. A cluster that began again with nothing is far behind, and
/// one that was restored can be far ahead.
pub(crate) fn has_one_history(newer: i64, older: i64) -> bool {
    /// etcd makes some ten thousand a second.
    const MOST: i64 = 100_000_000;
    newer >= older / 2 && newer.saturating_sub(older) < MOST
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::{Key, Kind, LineageId};

    fn copy(node: &str, cluster: u64, backup: &str) -> Copy {
        let revision = 7;
        let mut key: Key = "lifeboat1/h/manifest/0000000000000001/n-0000000000000001/20270102T150405Z/2026-12-21_030000-r7.age"
            .parse()
            .unwrap();
        key.holder.node = node.into();
        key.holder.cluster = cluster;
        key.kind = Kind::Manifest {
            backup: backup.into(),
            revision,
        };
        Copy {
            key,
            backup: backup.into(),
            revision,
            made: backup.into(),
            bytes: 1,
            is_marked: false,
            arrived_at: None,
            member: None,
            cluster: None,
        }
    }

    #[test]
    fn the_copies_of_three_nodes_are_one_backup_of_their_cluster() {
        let all = [
            ("a", 1, "2026-12-21_040130"),
            ("c", 1, "2026-12-21_040100"),
            ("x", 2, "2026-12-21_040050"),
            ("b", 1, "2026-12-21_040010"),
            // An hour before, one of them was off.
            ("b", 1, "2026-12-21_030100"),
            ("a", 1, "2026-12-21_030000"),
            ("c", 1, "2026-12-21_010000"),
            // Two copies in a short time.
            ("c", 1, "2026-12-21_005900"),
        ];
        let copies = all.map(|(node, cluster, name)| copy(node, cluster, name));
        let backups = of_clusters(copies.to_vec());
        let nodes = backups.iter().map(|backup| {
            let nodes = backup.iter().map(|copy| copy.key.holder.node.as_str());
            nodes.collect::<String>()
        });
        assert_eq!(nodes.collect::<Vec<_>>(), ["acb", "x", "ba", "c", "c"]);
    }

    #[test]
    fn copies_of_different_clusters_are_never_one_backup_though_their_ids_are_the_same() {
        let newer = copy("a", 1, "2026-12-21_040130");
        let older = copy("b", 1, "2026-12-21_040100");
        let backups = |newer: &Copy, older: &Copy| {
            let all = vec![newer.clone(), older.clone()];
            of_clusters(all).len()
        };
        assert_eq!(backups(&newer, &older), 1);
        // What a member gets a moment later than the others is no other history.
        let at = |copy: &Copy, revision| Copy {
            revision,
            ..copy.clone()
        };
        assert_eq!(backups(&at(&newer, 300), &at(&older, 303)), 1);
        assert_eq!(backups(&at(&newer, 7), &at(&older, 303)), 2);
        assert_eq!(backups(&at(&newer, 1_000_000_303), &at(&older, 303)), 2);
        let of = |copy: &Copy, cluster: &str| Copy {
            cluster: Some(cluster.into()),
            ..copy.clone()
        };
        assert_eq!(backups(&of(&newer, "one"), &of(&older, "one")), 1);
        assert_eq!(backups(&of(&newer, "one"), &of(&older, "other")), 2);
        assert_eq!(backups(&of(&newer, "one"), &older), 1);
    }

    #[test]
    fn a_copy_is_of_a_former_cluster_if_its_node_has_marked_the_end_after_it() {
        let mut end = copy("a", 1, "2026-12-21_040000");
        end.key.holder.lineage = LineageId::of_former(1, "a", &end.backup, "");
        let last = [&end];
        let ended = |node, cluster, name| {
            let found = end_of_life(&copy(node, cluster, name), &last);
            found.is_some()
        };
        assert!(ended("a", 1, "2026-12-21_040000") && ended("a", 1, "2026-12-01_000000"));
        assert!(!ended("a", 1, "2026-12-21_040001"));
        assert!(!ended("b", 1, "2026-12-01_000000") && !ended("a", 2, "2026-12-01_000000"));
        // The same backup once more is no other one.
        let both = vec![end.clone(), copy("a", 1, "2026-12-21_040000")];
        assert_eq!(of_clusters(both), [[end]]);
    }
}
