//! Assigns off-site backups to incarnations by metadata alone, because their data is not local.

use crate::catalog::backups::OffsiteBackup;
use crate::catalog::cluster_backups::{GROUP_WINDOW, can_share_history};
use crate::format::UploadLineageId;
use policy::incarnation::{HistoryComparison, assign_incarnations};
use policy::metadata::BackupMetadata;
use policy::retention::rules::{BackupCandidate, RecordedIncarnation};
use repository::directory::candidate_from_metadata;
use std::collections::BTreeMap;

pub(crate) fn is_other_cluster(one: &BackupMetadata, other: &BackupMetadata) -> bool {
    let known = one.cluster.as_ref().zip(other.cluster.as_ref());
    known.is_some_and(|(one, other)| one.uid != other.uid)
}

/// Returns whether the last backup of a lineage adds no information: its node reached a higher
/// revision, and a later backup covers its history. Other backups show how long an incarnation
/// lasted, or that a node was rolled back.
pub(crate) fn is_superseded<'c>(
    end: &(&OffsiteBackup, BackupMetadata),
    mut all: impl Iterator<Item = &'c (&'c OffsiteBackup, BackupMetadata)> + Clone,
) -> bool {
    let has_gone_on = |(later, record): &(&OffsiteBackup, BackupMetadata)| {
        later.key.lineage.node == end.0.key.lineage.node
            && later.created > end.0.created
            && record.snapshot.reached_revision() >= end.1.snapshot.reached_revision()
    };
    all.clone().any(has_gone_on) && all.any(|by| is_covered(end, by))
}

/// Returns whether `by` contains the whole history of the earlier backup: its incarnation began
/// before that backup, and its revision is at least as high.
fn is_covered(
    (copy, record): &(&OffsiteBackup, BackupMetadata),
    by: &(&OffsiteBackup, BackupMetadata),
) -> bool {
    let (later, of_later) = by;
    of_later
        .incarnation
        .as_ref()
        .is_some_and(|since| *since <= copy.backup)
        && copy.created < later.created
        && copy.key.lineage.cluster == later.key.lineage.cluster
        && !is_other_cluster(record, of_later)
        && record.snapshot.reached_revision() <= of_later.snapshot.reached_revision()
}

/// Converts backups to a repository's candidates, and assigns their incarnations.
pub(crate) fn to_candidates(known: &[(&OffsiteBackup, BackupMetadata)]) -> Vec<BackupCandidate> {
    let mut oldest_first: Vec<_> = known.iter().collect();
    oldest_first.sort_by_key(|(copy, _)| (&copy.created, &copy.backup, &copy.key));
    let newest = oldest_first.last().map(|(copy, _)| &copy.key.lineage);
    // For each node: its last backup, that backup's revision, and its incarnation as recorded and
    // as named here.
    let mut seen: BTreeMap<
        &str,
        (
            &OffsiteBackup,
            i64,
            RecordedIncarnation,
            RecordedIncarnation,
        ),
    > = BTreeMap::new();
    let candidates = (1..).zip(oldest_first).map(|(sequence, (copy, record))| {
        let name = copy.key.relative_name();
        let known = candidate_from_metadata(&name, record);
        // A node that lost its backup disk names the incarnation anew. Such a name therefore only
        // shows how long the incarnation has lasted.
        let has_records = copy.key.is_final_backup() || newest == Some(&copy.key.lineage);
        let UploadLineageId(lineage) = copy.key.lineage.id;
        let recorded_incarnation = known.recorded_incarnation.map(|recorded| {
            let named = RecordedIncarnation {
                node: if has_records {
                    recorded.node.clone()
                } else {
                    format!("{}/{lineage:x}", recorded.node)
                },
                ..recorded.clone()
            };
            let node = copy.key.lineage.node.as_str();
            let current = match seen
                .get(node)
                .filter(|(_, _, before, _)| *before == recorded)
            {
                // A server that was rolled back entirely has old metadata too, and continues the
                // incarnation named there.
                Some((_, revision, _, _)) if known.revision < *revision => RecordedIncarnation {
                    first: name.clone(),
                    since: known.started_at,
                    ..named
                },
                Some((before, _, _, current)) if before.key.lineage == copy.key.lineage => {
                    current.clone()
                }
                _ => named,
            };
            seen.insert(node, (copy, known.revision, recorded, current.clone()));
            current
        });
        BackupCandidate {
            sequence,
            recorded_incarnation,
            ..known
        }
    });
    let mut candidates: Vec<_> = candidates.collect();
    assign_incarnations(&mut candidates, &compare_histories);
    candidates
}

/// Compares two backups without their data: by cluster UID, then by revision.
fn compare_histories(newer: &BackupCandidate, older: &BackupCandidate) -> HistoryComparison {
    let uids = newer.cluster_uid.as_ref().zip(older.cluster_uid.as_ref());
    if uids.is_some_and(|(newer, older)| newer != older) {
        return HistoryComparison::Different;
    }
    // This holds however many keys were deleted. A restore would show in the Raft index.
    if uids.is_some() && newer.revision >= older.revision {
        return HistoryComparison::Same;
    }
    let apart = newer.started_at.duration_since(older.started_at).abs();
    let are_together = newer.member_id != older.member_id && apart <= GROUP_WINDOW;
    if are_together && can_share_history(newer.revision, older.revision) {
        HistoryComparison::Same
    } else {
        HistoryComparison::Gone
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::cluster_backups::tests::copies;

    /// Returns the revisions of the superseded backups, all of one incarnation.
    fn superseded(all: &[(&str, u64, u32, i64)]) -> Vec<i64> {
        let released = include_bytes!(
            "../../../lifeboat/tests/released/version-2/2026-12-20_153320/backup.json"
        );
        let copies = copies(all);
        let known = copies.iter().map(|copy| {
            let mut record = BackupMetadata::from_json(released).unwrap();
            record.snapshot.revision = copy.revision;
            record.incarnation = Some("2026-01-01_000000".into());
            (copy, record)
        });
        let known: Vec<_> = known.collect();
        let ends = known.iter().filter(|end| is_superseded(end, known.iter()));
        ends.map(|(copy, _)| copy.revision).collect()
    }

    #[test]
    fn backup_is_superseded_only_if_its_node_advanced() {
        assert_eq!(
            superseded(&[("c", 1, 9, 300), ("a", 1, 8, 299), ("c", 1, 2, 100)]),
            [100]
        );
        // All nodes were rolled back, and one has uploaded since.
        let set_back = [("a", 1, 9, 510), ("c", 1, 3, 1002), ("a", 1, 2, 1000)];
        assert_eq!(superseded(&set_back), [0; 0]);
    }

    #[test]
    fn quickly_rebuilt_cluster_has_a_different_history() {
        let backup = |member: &str, revision| BackupCandidate {
            name: String::new(),
            sequence: 1,
            origin: String::new(),
            history_of: None,
            started_at: jiff::Timestamp::UNIX_EPOCH,
            cluster_id: "1".into(),
            member_id: member.into(),
            revision,
            cluster_uid: None,
            recorded_incarnation: None,
            keys: 1,
            consistent_index: None,
            incarnation: None,
            verified: true,
            held: false,
            disk_bytes: 0,
        };
        let compared = |newer, older| compare_histories(&backup("a", newer), &backup("b", older));
        assert_eq!(compared(300, 301), HistoryComparison::Same);
        assert_eq!(compared(6, 301), HistoryComparison::Gone);
    }
}
