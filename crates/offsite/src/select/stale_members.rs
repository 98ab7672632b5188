//! Detects nodes whose backups have older data than the others: a node that failed early, or a
//! partitioned member that keeps backing up its stale data. All inputs are newest first.

use crate::catalog::backups::OffsiteBackup;
use jiff::SignedDuration;
use repository::directory::parse_backup_time;
use std::collections::{BTreeMap, BTreeSet};

/// With hourly uploads, the backups of all nodes are within this age of each other.
const STALE_AFTER: SignedDuration = SignedDuration::from_hours(2);

fn node(copy: &OffsiteBackup) -> &str {
    &copy.key.lineage.node
}

/// Returns the node's first backup with the same data as `newest`, and the backup before that.
fn unchanged_since<'c>(
    newest: &'c OffsiteBackup,
    copies: &[&'c OffsiteBackup],
) -> (&'c OffsiteBackup, Option<&'c OffsiteBackup>) {
    let data = |copy: &OffsiteBackup| (copy.key.lineage.cluster, copy.revision);
    let mut first = newest;
    for copy in copies.iter().filter(|copy| node(copy) == node(newest)) {
        if data(copy) != data(newest) {
            return (first, Some(copy));
        }
        first = copy;
    }
    (first, None)
}

/// If the newest backup's member stalled while others advanced, returns all backups except those
/// that it took while stalled.
pub(crate) fn exclude_partitioned<'c>(
    copies: &[&'c OffsiteBackup],
) -> Option<Vec<&'c OffsiteBackup>> {
    let newest = copies.first()?;
    let (first, before) = unchanged_since(newest, copies);
    // After a restore or rebuild, the member with the higher revision is the stale one.
    let has_fallen = before.is_some_and(|before| before.revision > first.revision);
    let meanwhile = || {
        copies
            .iter()
            .take_while(|copy| copy.created > first.created)
    };
    let mut revisions = BTreeMap::new();
    let have_gone_on = meanwhile().any(|other| {
        let later = revisions.insert(&other.key.lineage, other.revision);
        let is_ahead = other.revision > newest.revision && !has_fallen;
        other.key.lineage.cluster == newest.key.lineage.cluster
            && (is_ahead || later.is_some_and(|later| later > other.revision))
    });
    let is_news =
        |copy: &&OffsiteBackup| node(copy) != node(newest) || copy.created <= first.created;
    have_gone_on.then(|| copies.iter().copied().filter(is_news).collect())
}

/// Checks a newest backup that was taken without quorum. Returns another member's backup after
/// `since` that shows it to be stale, and all backups except the stale node's later ones. The other
/// member has a higher revision or, after a restore, a lower one than this node had before.
pub(crate) fn exclude_stale<'c>(
    copies: &[&'c OffsiteBackup],
    since: &str,
    has_uid: bool,
) -> Option<(&'c OffsiteBackup, Vec<&'c OffsiteBackup>)> {
    let newest = copies.first()?;
    let is_own = |copy: &OffsiteBackup| node(copy) == node(newest);
    let recent = copies.iter().take_while(|copy| *copy.created > *since);
    let mut others = recent
        .filter(|other| !is_own(other) && other.key.lineage.cluster == newest.key.lineage.cluster);
    let was_left = others.clone().next().filter(|other| {
        let before = copies
            .iter()
            .find(|own| is_own(own) && own.created < other.created);
        let mut earlier = others.clone().filter(|copy| node(copy) == node(other));
        // Only the Kubernetes cluster UID distinguishes this from a rebuilt cluster.
        let has_fallen = has_uid && earlier.any(|copy| copy.revision > other.revision);
        // Without either sign, two backup runs may just have overtaken each other.
        before.is_some_and(|before| {
            before.revision > other.revision && (has_fallen || before.revision == newest.revision)
        })
    });
    let ahead = was_left.or_else(|| others.find(|other| other.revision > newest.revision))?;
    let counts = |copy: &&OffsiteBackup| !is_own(copy) || copy.created < ahead.created;
    Some((ahead, copies.iter().copied().filter(counts).collect()))
}

/// Returns the closest backup in time from another node with a higher revision than `than`, which
/// was taken without quorum. Backups before `since` belong to a previous cluster.
#[must_use]
pub fn nearest_with_higher_revision<'c>(
    than: &OffsiteBackup,
    copies: &'c [OffsiteBackup],
    since: &str,
) -> Option<&'c OffsiteBackup> {
    let created = parse_backup_time(&than.created)?;
    let more = copies.iter().filter(|copy| {
        copy.key.lineage.cluster == than.key.lineage.cluster
            && node(copy) != node(than)
            && copy.revision > than.revision
            && *copy.created > *since
    });
    let apart = |copy: &OffsiteBackup| {
        Some(
            parse_backup_time(&copy.created)?
                .duration_since(created)
                .abs(),
        )
    };
    let timed = more.filter_map(|copy| Some((apart(copy)?, copy)));
    Some(timed.min_by_key(|(apart, _)| *apart)?.1)
}

/// Sorts the current incarnation's backups by descending revision. The incarnation goes back to
/// where a node's revision fell.
pub fn sort_by_highest_revision(copies: &mut [OffsiteBackup]) {
    let mut later = BTreeMap::new();
    let current = copies.iter().take_while(|copy| {
        let later = later.insert(node(copy), copy.revision);
        later.is_none_or(|later| later >= copy.revision)
    });
    let current = current.count();
    let current = copies.get_mut(..current).unwrap_or_default();
    current.sort_by_key(|copy| std::cmp::Reverse(copy.revision));
}

/// A backup from another node with much newer data.
pub struct NewerPeerBackup<'c> {
    pub copy: &'c OffsiteBackup,
    /// The first backup with the same data as the chosen one.
    pub unchanged_since: &'c OffsiteBackup,
}

/// Returns a backup from another node with much newer data than `chosen`. Its cluster ID may differ
/// after a restore.
#[must_use]
pub fn find_newer_on_other_node<'c>(
    chosen: &OffsiteBackup,
    copies: &[&'c OffsiteBackup],
) -> Option<NewerPeerBackup<'c>> {
    let cluster = chosen.key.lineage.cluster;
    let is_own =
        |copy: &OffsiteBackup, id| node(copy) == node(chosen) && copy.key.lineage.cluster == id;
    let from = copies.iter().position(|copy| is_own(copy, cluster))?;
    let older = copies.get(from..)?;
    // Do not warn if the user chose an older backup.
    let own = older.first().filter(|own| own.backup == chosen.backup)?;
    let (unchanged_since, _) = unchanged_since(own, older);
    let since = parse_backup_time(&unchanged_since.created)?;
    let copy = *copies.iter().find(|copy| node(copy) != node(chosen))?;
    let of_its_node = copies.iter().filter(|other| node(other) == node(copy));
    let clusters = of_its_node.map(|other| other.key.lineage.cluster);
    let earlier: BTreeSet<_> = clusters
        .skip_while(|id| *id == copy.key.lineage.cluster)
        .collect();
    let has_more = match copy.key.lineage.cluster == cluster {
        true => copy.revision > chosen.revision,
        // This node has joined the other cluster too.
        false
            if copies
                .iter()
                .any(|own| is_own(own, copy.key.lineage.cluster)) =>
        {
            false
        }
        // Two clusters that share this node name would alternate.
        false => earlier.contains(&cluster) && !earlier.contains(&copy.key.lineage.cluster),
    };
    let is_later = parse_backup_time(&copy.created)?.duration_since(since) > STALE_AFTER;
    (has_more && is_later).then_some(NewerPeerBackup {
        copy,
        unchanged_since,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::cluster_backups::tests::copies;

    /// Returns the node of the newest backup that is not stale.
    fn newest(all: &[(&str, u64, u32, i64)]) -> String {
        let all = copies(all);
        let mut all: Vec<_> = all.iter().collect();
        while let Some(others) = exclude_partitioned(&all) {
            all = others;
        }
        node(all[0]).into()
    }

    #[test]
    fn partitioned_member_is_not_latest() {
        let cut_off = [("c", 1, 9, 50), ("a", 1, 8, 900), ("c", 1, 2, 50)];
        assert_eq!(newest(&cut_off), "a");
        // Left behind when the others were restored with older data.
        let restored = [
            ("c", 1, 9, 50),
            ("a", 1, 8, 9),
            ("a", 1, 7, 8),
            ("c", 1, 2, 50),
        ];
        assert_eq!(newest(&restored), "a");
        // Without quorum, all members stall.
        let all = [
            ("c", 1, 9, 50),
            ("b", 1, 8, 51),
            ("a", 1, 7, 52),
            ("c", 1, 3, 50),
            ("b", 1, 2, 51),
        ];
        assert_eq!(newest(&all), "a");
    }

    #[test]
    fn stale_member_does_not_hide_restored_cluster() {
        let instead = |all: &[(&str, u64, u32, i64)]| {
            let all = copies(all);
            let all: Vec<_> = all.iter().collect();
            exclude_stale(&all, "", true).map(|(_, others)| others[0].revision)
        };
        let left = [("c", 1, 9, 203), ("a", 1, 8, 108), ("c", 1, 2, 203)];
        assert_eq!(instead(&left), Some(108));
        let busy = [
            ("c", 1, 9, 203),
            ("a", 1, 8, 108),
            ("c", 1, 2, 200),
            ("a", 1, 1, 199),
        ];
        assert_eq!(instead(&busy), Some(108));
        // The member has only just lost quorum.
        let last = [("c", 1, 9, 203), ("a", 1, 8, 200), ("c", 1, 2, 100)];
        assert_eq!(instead(&last), None);
        // Two runs overtook each other long before.
        let overtaken = [("c", 1, 9, 9000), ("a", 1, 3, 1000), ("c", 1, 2, 1005)];
        assert_eq!(instead(&overtaken), None);
    }

    #[test]
    fn previous_cluster_is_not_suggested() {
        let all = copies(&[("c", 1, 9, 50), ("a", 1, 8, 50), ("a", 1, 2, 9000)]);
        assert!(nearest_with_higher_revision(&all[0], &all, "2027-01-01_050000").is_none());
        assert!(nearest_with_higher_revision(&all[0], &all, "2027-01-01_010000").is_some());
    }

    #[test]
    fn fallback_order_prefers_current_data() {
        let mut all = copies(&[
            ("c", 1, 9, 102),
            ("a", 1, 8, 123),
            ("a", 1, 7, 5),
            ("a", 1, 2, 130),
        ]);
        sort_by_highest_revision(&mut all);
        let revisions: Vec<_> = all.iter().map(|copy| copy.revision).collect();
        assert_eq!(revisions, [123, 102, 5, 130]);
    }

    #[test]
    fn idle_cluster_is_not_partitioned() {
        assert_eq!(
            newest(&[("c", 1, 9, 50), ("a", 1, 8, 50), ("c", 1, 2, 50)]),
            "c"
        );
        let restored = [
            ("c", 1, 9, 7),
            ("a", 1, 8, 50),
            ("c", 1, 2, 7),
            ("c", 1, 1, 50),
        ];
        assert_eq!(newest(&restored), "c");
    }

    #[test]
    fn choosing_stale_node_reports_newer_backup() {
        let newer = |chosen: usize, all: &[(&str, u64, u32, i64)]| {
            let all = copies(all);
            let listed: Vec<_> = all.iter().collect();
            find_newer_on_other_node(&all[chosen], &listed)
                .map(|newer| node(newer.copy).to_string())
        };
        let a = Some("a".to_string());
        assert_eq!(newer(1, &[("a", 1, 9, 90), ("c", 1, 2, 50)]), a);
        assert_eq!(newer(1, &[("a", 1, 9, 90), ("c", 1, 8, 50)]), None);
        let left_behind = [
            ("c", 1, 9, 50),
            ("a", 2, 8, 7),
            ("c", 1, 2, 50),
            ("a", 1, 1, 50),
        ];
        assert_eq!(newer(0, &left_behind), a);
        let twice = [
            ("a", 3, 9, 7),
            ("a", 2, 8, 7),
            ("c", 1, 2, 50),
            ("a", 1, 1, 50),
        ];
        assert_eq!(newer(2, &twice), a);
        // The node lost its disk and runs alone.
        let alone = [("c", 2, 9, 2), ("a", 1, 8, 90), ("c", 1, 2, 50)];
        assert_eq!(newer(2, &alone), a);
        // The backup from before the rebuild was chosen on purpose.
        let built_again = [
            ("a", 2, 9, 7),
            ("c", 2, 8, 7),
            ("c", 1, 2, 50),
            ("a", 1, 1, 50),
        ];
        assert_eq!(newer(2, &built_again), None);
        let beside = [
            ("a", 2, 9, 7),
            ("a", 1, 3, 50),
            ("c", 1, 2, 50),
            ("a", 2, 1, 5),
        ];
        assert_eq!(newer(2, &beside), None);
    }
}
