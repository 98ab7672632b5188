//! Decides from their names which objects can be deleted.

use crate::format::object_key::{OffsiteObjectKey, OffsiteObjectKind, UploadLineage};
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// Time for a restore in progress to finish.
const GRACE: SignedDuration = SignedDuration::from_hours(24);
/// An active node uploads at least once in this period.
const MAX_UPLOAD_GAP: SignedDuration = SignedDuration::from_hours(32 * 24);
/// The possible last backup of a lost cluster is retained as long as that of a previous cluster.
const LINEAGE_END_RETENTION: SignedDuration = SignedDuration::from_hours(400 * 24);
/// The limit is per node. A node that keeps losing its state starts a lineage with every upload.
const MAX_LINEAGE_ENDS: usize = 16;

/// Returns the creation time of a manifest's backup, formatted as a backup name.
type CreationTimeFn<'m> = dyn Fn(&OffsiteObjectKey) -> String + 'm;

/// The packs that a backup references.
pub struct RequiredPacks {
    pub packs: BTreeSet<String>,
    /// Whether one of the packs or the manifest is missing or corrupt.
    pub is_broken: bool,
}

/// Returns the nodes that still upload, per cluster ID. Activity under another ID does not count:
/// that cluster may be a restored one, or merely use the same node names.
fn active_nodes<'k>(
    keys: &'k [OffsiteObjectKey],
    created: &CreationTimeFn<'_>,
    now: Timestamp,
) -> BTreeSet<(u64, &'k str)> {
    // A backup dated in the future is no sign of activity.
    let tomorrow = format_name_time(now.checked_add(GRACE).unwrap_or(Timestamp::MAX));
    let a_month_ago = format_name_time(now.checked_sub(MAX_UPLOAD_GAP).unwrap_or(Timestamp::MIN));
    let is_recent = |backup: &String| (&a_month_ago..=&tomorrow).contains(&backup);
    let mut newest: BTreeMap<_, (String, Timestamp)> = BTreeMap::new();
    for key in keys.iter().filter(|key| key.is_manifest()) {
        // The final backup of a previous cluster is uploaded by its successor.
        if key.is_final_backup() {
            continue;
        }
        let copy = (created(key), key.expires);
        if is_recent(&copy.0) {
            let newest = newest.entry(node(key)).or_insert_with(|| copy.clone());
            *newest = newest.clone().max(copy);
        }
    }
    newest.retain(|_, (_, expires)| *expires > now);
    newest.into_keys().collect()
}

fn format_name_time(time: Timestamp) -> String {
    time.strftime("%Y-%m-%d_%H%M%S").to_string()
}

/// Returns the objects of a cluster that are not needed at `now`. `needed` returns the references
/// of a backup, if they are known.
///
/// Unless `forget` is set, an inactive node keeps its expired backups: they may be all that is left
/// of a cluster.
#[must_use]
pub fn prunable_objects<'k>(
    keys: &'k [OffsiteObjectKey],
    created: &CreationTimeFn<'_>,
    needed: &dyn Fn(&OffsiteObjectKey) -> Option<RequiredPacks>,
    now: Timestamp,
    forget: bool,
) -> Vec<&'k OffsiteObjectKey> {
    let active = active_nodes(keys, created, now);
    let is_active = |key: &OffsiteObjectKey| active.contains(&node(key));
    let is_expired = |key: &OffsiteObjectKey| now.duration_since(key.expires) > GRACE;
    let since = format_name_time(
        now.checked_sub(LINEAGE_END_RETENTION)
            .unwrap_or(Timestamp::MIN),
    );
    let mut lost = ends_of_lineages(keys, created, &since);
    lost.extend(last_backups_of_lost_clusters(keys.iter()));
    let mut manifests: HashMap<&UploadLineage, Vec<&OffsiteObjectKey>> = HashMap::new();
    for key in keys.iter().filter(|key| key.is_manifest()) {
        manifests.entry(&key.lineage).or_default().push(key);
    }
    // An unexpired backup references no expired packs.
    manifests.retain(|_, all| !forget && all.iter().any(|key| is_active(key) && is_expired(key)));
    let retained = manifests.into_iter().filter_map(|(lineage, all)| {
        Some((
            lineage,
            last_and_last_intact(lost.get(lineage)?, all, needed),
        ))
    });
    let retained: HashMap<_, _> = retained.collect();
    // Retain the last backup of a rebuilt cluster, with all packs that it may reference.
    let is_last = |key: &OffsiteObjectKey| {
        let mut copies = retained.get(&key.lineage).into_iter().flatten();
        copies.any(|(last, needed)| match needed {
            _ if key.is_manifest() => *last == key,
            Some(needed) => needed.packs.contains(&key.relative_name()),
            None => key.expires >= last.expires,
        })
    };
    let removable = keys
        .iter()
        .filter(|key| is_expired(key) && (forget || is_active(key) && !is_last(key)));
    removable.collect()
}

/// Returns the last backup of a lineage and, if it is broken, the last intact one. Both are
/// retained, because any writer can mark an object as corrupt.
fn last_and_last_intact<'k>(
    last: &'k OffsiteObjectKey,
    mut manifests: Vec<&'k OffsiteObjectKey>,
    needed: &dyn Fn(&OffsiteObjectKey) -> Option<RequiredPacks>,
) -> Vec<(&'k OffsiteObjectKey, Option<RequiredPacks>)> {
    /// Each try costs a request. A regularly pruned lineage has fewer backups.
    const TRIES: usize = 200;
    let is_broken =
        |needed: &Option<RequiredPacks>| needed.as_ref().is_some_and(|packs| packs.is_broken);
    let last_packs = needed(last);
    if !is_broken(&last_packs) {
        return vec![(last, last_packs)];
    }
    manifests.sort_unstable_by(|a, b| b.kind.cmp(&a.kind));
    let mut older = manifests
        .into_iter()
        .take(TRIES)
        .map(|key| (key, needed(key)));
    let intact = older.find(|(_, needed)| !is_broken(needed));
    [(last, last_packs)].into_iter().chain(intact).collect()
}

/// Returns the last manifest of each lineage that ended after `since`. The node may have lost only
/// its state, or the cluster too. Names cannot tell: a restore can bump the revision, and another
/// server can use the same names. So the backup is retained.
fn ends_of_lineages<'k>(
    keys: &'k [OffsiteObjectKey],
    created: &CreationTimeFn<'_>,
    since: &str,
) -> HashMap<&'k UploadLineage, &'k OffsiteObjectKey> {
    let mut ends: HashMap<&UploadLineage, (String, &String, &OffsiteObjectKey)> = HashMap::new();
    for key in keys {
        if let OffsiteObjectKind::Manifest { backup, .. } = &key.kind
            && !key.is_final_backup()
        {
            let copy = (created(key), backup, key);
            let end = ends.entry(&key.lineage).or_insert_with(|| copy.clone());
            *end = end.clone().max(copy);
        }
    }
    ends.retain(|_, (created, _, _)| **created > *since);
    let mut newest_first: Vec<_> = ends.into_values().collect();
    newest_first.sort_unstable_by(|a, b| b.cmp(a));
    let mut per_node: HashMap<_, usize> = HashMap::new();
    newest_first.retain(|(_, _, key)| {
        let seen = per_node.entry(node(key)).or_default();
        *seen += 1;
        *seen <= MAX_LINEAGE_ENDS
    });
    let ends = newest_first.into_iter();
    ends.map(|(_, _, key)| (&key.lineage, key)).collect()
}

/// Returns the last manifests of lost clusters, by lineage. A cluster counts as lost if its node
/// started a new lineage at a lower revision. The new cluster's first backup shows this for a year.
#[must_use]
pub fn last_backups_of_lost_clusters<'k>(
    keys: impl Iterator<Item = &'k OffsiteObjectKey>,
) -> HashMap<&'k UploadLineage, &'k OffsiteObjectKey> {
    type Copy<'k> = (&'k String, i64, &'k OffsiteObjectKey);
    let mut lineages: BTreeMap<&UploadLineage, (Copy<'_>, Copy<'_>)> = BTreeMap::new();
    for key in keys {
        if let OffsiteObjectKind::Manifest { backup, revision } = &key.kind
            && !key.is_final_backup()
        {
            let copy = (backup, *revision, key);
            let (first, last) = lineages.entry(&key.lineage).or_insert((copy, copy));
            (*first, *last) = (copy.min(*first), copy.max(*last));
        }
    }
    let mut in_order: Vec<_> = lineages.into_values().collect();
    in_order.sort_unstable_by_key(|(first, _)| (node(first.2), *first));
    let pairs = in_order.iter().zip(in_order.iter().skip(1));
    // Two lineages can also overlap in time after a loss of state.
    let lost = pairs.filter(|((_, last), (next, _))| {
        node(last.2) == node(next.2) && next.0 > last.0 && next.1 < last.1
    });
    lost.map(|((_, (_, _, last)), _)| (&last.lineage, *last))
        .collect()
}

fn node(key: &OffsiteObjectKey) -> (u64, &str) {
    (key.lineage.cluster, &key.lineage.node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::object_key::{UploadLineage, UploadLineageId};
    use crate::format::retention::RetentionClass;

    const HOUR: SignedDuration = SignedDuration::from_hours(1);

    fn manifest(node: &str, lineage: u64, backup: &str, expires: Timestamp) -> OffsiteObjectKey {
        OffsiteObjectKey {
            class: RetentionClass::Hour,
            lineage: UploadLineage::new(1, node, UploadLineageId(lineage)),
            expires,
            kind: OffsiteObjectKind::Manifest {
                backup: backup.into(),
                revision: 1,
            },
            encrypted: true,
        }
    }

    fn name(key: &OffsiteObjectKey) -> String {
        match &key.kind {
            OffsiteObjectKind::Manifest { backup, .. } => backup.clone(),
            OffsiteObjectKind::Pack { .. } => String::new(),
        }
    }

    fn removed<'k>(
        keys: &'k [OffsiteObjectKey],
        needed: &dyn Fn(&OffsiteObjectKey) -> Option<RequiredPacks>,
        now: Timestamp,
        forget: bool,
    ) -> Vec<&'k OffsiteObjectKey> {
        prunable_objects(keys, &name, needed, now, forget)
    }

    #[test]
    fn inactive_node_keeps_its_backups() {
        let now: Timestamp = "2026-11-22T00:00:00Z".parse().unwrap();
        let old = now - 100 * HOUR;
        let keys = [
            manifest("dead", 1, "2026-11-01_000000", old),
            manifest("dead", 1, "2026-11-02_000000", old + HOUR),
            // An attacker tries to get the last backups pruned.
            manifest("dead", 3, "2999-11-02_000000", now + HOUR),
            // The node lost its state and continues in another lineage.
            manifest("alive", 1, "2026-11-01_000000", old),
            manifest("alive", 2, "2026-11-21_000000", now + HOUR),
            manifest("alive", 2, "2026-11-20_000000", now - HOUR),
        ];
        assert!(removed(&keys, &|_| None, now, false).is_empty());
        assert_eq!(
            removed(&keys, &|_| None, now, true),
            [&keys[0], &keys[1], &keys[3]]
        );
    }

    #[test]
    fn last_backup_survives_restore_with_revision_bump() {
        let now: Timestamp = "2026-11-22T00:00:00Z".parse().unwrap();
        let old = now - 100 * HOUR;
        let mut keys = vec![
            manifest("node", 1, "2026-11-17_000000", old),
            manifest("node", 1, "2026-11-17_010000", old + HOUR),
            manifest("node", 2, "2026-11-21_000000", now + HOUR),
        ];
        if let OffsiteObjectKind::Manifest { revision, .. } = &mut keys[2].kind {
            *revision = 1_000_000_000;
        }
        assert_eq!(removed(&keys, &|_| None, now, false), [&keys[0]]);
        // Two clusters use the same names; one is lost and the other continues.
        keys.push(manifest("node", 2, "2026-11-16_000000", old));
        assert_eq!(removed(&keys, &|_| None, now, false), [&keys[0], &keys[3]]);
        // A node that keeps losing its state does not fill the store.
        let lost = (10..99).map(|lineage| {
            let name = format!("2026-11-16_0000{lineage}");
            manifest("node", lineage, &name, old)
        });
        keys.extend(lost);
        assert_eq!(removed(&keys, &|_| None, now, false).len(), 2 + 89 - 14);
        let later = now + 401 * 24 * HOUR;
        let alive = manifest("node", 2, "2027-12-27_000000", later + HOUR);
        keys.push(alive);
        assert_eq!(
            removed(&keys, &|_| None, later, false).len(),
            keys.len() - 1
        );
    }

    #[test]
    fn last_backup_survives_reuse_of_names() {
        let now: Timestamp = "2026-11-22T00:00:00Z".parse().unwrap();
        let of = |lineage, backup: &str, revision, expires| {
            let mut key = manifest("node", lineage, backup, expires);
            key.kind = OffsiteObjectKind::Manifest {
                backup: backup.into(),
                revision,
            };
            key
        };
        let old = now - 100 * HOUR;
        let pack = |expires| OffsiteObjectKey {
            kind: OffsiteObjectKind::Pack { id: 1 },
            ..manifest("node", 1, "", expires)
        };
        let keys = [
            of(1, "2026-11-01_000000", 8, old),
            of(1, "2026-11-02_000000", 9, old + HOUR),
            pack(old),
            pack(old + HOUR),
            of(2, "2026-11-03_000000", 2, now + 9000 * HOUR),
            of(2, "2026-11-21_000000", 99, now + HOUR),
        ];
        assert_eq!(removed(&keys, &|_| None, now, false), [&keys[0], &keys[2]]);
        assert_eq!(removed(&keys, &|_| None, now, true).len(), 4);
    }

    #[test]
    fn ended_lineage_keeps_only_referenced_packs() {
        let now: Timestamp = "2026-11-22T00:00:00Z".parse().unwrap();
        let old = now - 100 * HOUR;
        let pack = |id| OffsiteObjectKey {
            kind: OffsiteObjectKind::Pack { id },
            ..manifest("node", 1, "", old + HOUR)
        };
        let keys = [
            manifest("node", 1, "2026-11-17_010000", old),
            pack(1),
            pack(2),
            manifest("node", 2, "2026-11-21_000000", now + HOUR),
        ];
        let needed = |last: &OffsiteObjectKey| {
            assert_eq!(last, &keys[0]);
            Some(RequiredPacks {
                packs: BTreeSet::from([keys[2].relative_name()]),
                is_broken: false,
            })
        };
        assert_eq!(removed(&keys, &needed, now, false), [&keys[1]]);
        // If the references are unknown, all packs are retained.
        assert!(removed(&keys, &|_| None, now, false).is_empty());
    }

    #[test]
    fn long_lived_backup_does_not_keep_node_active() {
        let created: Timestamp = "2026-11-22T00:00:00Z".parse().unwrap();
        let keys = [
            manifest("dead", 1, "2026-11-20_000000", created + 100 * HOUR),
            manifest("dead", 1, "2026-11-22_000000", created + 9000 * HOUR),
        ];
        assert_eq!(
            removed(&keys, &|_| None, created + 200 * HOUR, false),
            [&keys[0]]
        );
        // A clock that is two months ahead looks the same.
        assert!(removed(&keys, &|_| None, created + 1500 * HOUR, false).is_empty());
    }

    #[test]
    fn final_backup_does_not_keep_node_active() {
        let now: Timestamp = "2026-11-22T00:00:00Z".parse().unwrap();
        let expired = now - 100 * HOUR;
        let holder = |lineage| UploadLineage::new(1, "node", lineage);
        let former = UploadLineageId::for_final_backup(1, "node", "2026-11-20_000000", "");
        let mut last = manifest("node", 1, "2026-11-20_000000", now + 9000 * HOUR);
        last.lineage = holder(former);
        last.class = RetentionClass::Month;
        assert!(last.is_final_backup());
        let keys = [manifest("node", 1, "2026-11-10_000000", expired), last];
        assert!(removed(&keys, &|_| None, now, false).is_empty());
    }

    #[test]
    fn clock_ahead_does_not_prevent_pruning() {
        let now: Timestamp = "2026-11-22T00:00:00Z".parse().unwrap();
        let keys = [
            manifest("node", 1, "2027-02-01_000000", now - 100 * HOUR),
            manifest("node", 1, "2027-02-02_000000", now + HOUR),
        ];
        assert!(removed(&keys, &|_| None, now, false).is_empty());
        let created = |_: &OffsiteObjectKey| "2026-11-21_000000".to_string();
        assert_eq!(
            prunable_objects(&keys, &created, &|_| None, now, false),
            [&keys[0]]
        );
    }

    #[test]
    fn same_node_name_in_other_cluster_does_not_prune() {
        let now: Timestamp = "2026-11-22T00:00:00Z".parse().unwrap();
        let old = now - 100 * HOUR;
        let mut other = manifest("master-0", 2, "2026-11-21_000000", now + HOUR);
        other.lineage.cluster = 2;
        let keys = [
            manifest("master-0", 1, "2025-01-01_000000", old),
            manifest("master-0", 1, "2025-01-02_000000", old),
            other,
        ];
        assert!(removed(&keys, &|_| None, now, false).is_empty());
    }

    #[test]
    fn lost_state_is_not_a_lost_cluster() {
        let now: Timestamp = "2026-11-22T00:00:00Z".parse().unwrap();
        let of = |lineage, backup: &str, revision| {
            let mut key = manifest("node", lineage, backup, now);
            key.kind = OffsiteObjectKind::Manifest {
                backup: backup.into(),
                revision,
            };
            key
        };
        // The order of lineages with the same first backup is random.
        for (one, other) in [(1, 2), (2, 1)] {
            let keys = [
                of(one, "2026-11-01_000000", 2),
                of(other, "2026-11-01_000000", 2),
                of(other, "2026-11-09_000000", 6),
            ];
            assert!(last_backups_of_lost_clusters(keys.iter()).is_empty());
        }
    }
}
