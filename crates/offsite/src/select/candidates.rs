//! Which copies are of one life of a cluster, by their records alone: their data is not here to be compared.

use crate::catalog::cluster_backups::{TOGETHER, has_one_history};
use crate::download::backup::Copy;
use crate::format::LineageId;
use policy::incarnation::{Past, set_lives};
use policy::metadata::Record;
use policy::retention::rules::{Candidate, RecordedIncarnation};
use repository::directory::candidate_of;
use std::collections::BTreeMap;

pub(crate) fn is_other_cluster(one: &Record, other: &Record) -> bool {
    let known = one.cluster.as_ref().zip(other.cluster.as_ref());
    known.is_some_and(|(one, other)| one.uid != other.uid)
}

/// Whether the last copy of a lineage says nothing of its own: its node has gone on to a higher revision, and a later backup has all its history. Others show how
/// long a life has lasted, or that a node was set back.
pub(crate) fn is_superseded<'c>(
    end: &(&Copy, Record),
    mut all: impl Iterator<Item = &'c (&'c Copy, Record)> + Clone,
) -> bool {
    let has_gone_on = |(later, record): &(&Copy, Record)| {
        later.key.holder.node == end.0.key.holder.node
            && later.made > end.0.made
            && record.snapshot.reached_revision() >= end.1.snapshot.reached_revision()
    };
    all.clone().any(has_gone_on) && all.any(|by| is_covered(end, by))
}

/// Whether a later backup has all the history of an earlier one: its node has seen one life since before that, and has come further.
fn is_covered((copy, record): &(&Copy, Record), by: &(&Copy, Record)) -> bool {
    let (later, of_later) = by;
    of_later
        .life
        .as_ref()
        .is_some_and(|since| *since <= copy.backup)
        && copy.made < later.made
        && copy.key.holder.cluster == later.key.holder.cluster
        && !is_other_cluster(record, of_later)
        && record.snapshot.reached_revision() <= of_later.snapshot.reached_revision()
}

/// As a repository would have them, with their lives.
pub(crate) fn candidates(known: &[(&Copy, Record)]) -> Vec<Candidate> {
    let mut oldest_first: Vec<_> = known.iter().collect();
    oldest_first.sort_by_key(|(copy, _)| (&copy.made, &copy.backup, &copy.key));
    let newest = oldest_first.last().map(|(copy, _)| &copy.key.holder);
    // Of the last copy of each node: its revision, what its record names the life, and what that is named here.
    let mut seen: BTreeMap<&str, (&Copy, i64, RecordedIncarnation, RecordedIncarnation)> =
        BTreeMap::new();
    let candidates = (1..).zip(oldest_first).map(|(sequence, (copy, record))| {
        let name = copy.key.short();
        let known = candidate_of(&name, record);
        // A node whose disk for backups was lost knows nothing of its earlier ones, and names the life of the cluster again. So such a name only says how long that
        // life has lasted.
        let has_records = copy.key.is_last_of_former() || newest == Some(&copy.key.holder);
        let LineageId(lineage) = copy.key.holder.lineage;
        let recorded_life = known.recorded_life.map(|recorded| {
            let named = RecordedIncarnation {
                node: match has_records {
                    true => recorded.node.clone(),
                    false => format!("{}/{lineage:x}", recorded.node),
                },
                ..recorded.clone()
            };
            let node = copy.key.holder.node.as_str();
            let life = match seen
                .get(node)
                .filter(|(_, _, before, _)| *before == recorded)
            {
                // A server that was set back as a whole has old records, too, and goes on with the life that these name.
                Some((_, revision, _, _)) if known.revision < *revision => RecordedIncarnation {
                    first: name.clone(),
                    since: known.started_at,
                    ..named
                },
                Some((before, _, _, life)) if before.key.holder == copy.key.holder => life.clone(),
                _ => named,
            };
            seen.insert(node, (copy, known.revision, recorded, life.clone()));
            life
        });
        Candidate {
            sequence,
            recorded_life,
            ..known
        }
    });
    let mut candidates: Vec<_> = candidates.collect();
    set_lives(&mut candidates, &compared);
    candidates
}

/// Without the data, the uid of the cluster says whether it is another one. The rest follows from the revisions.
fn compared(newer: &Candidate, older: &Candidate) -> Past {
    let uids = newer.cluster_uid.as_ref().zip(older.cluster_uid.as_ref());
    if uids.is_some_and(|(newer, older)| newer != older) {
        return Past::Different;
    }
    // However many keys were deleted. A restore would show in the index of the log.
    if uids.is_some() && newer.revision >= older.revision {
        return Past::Same;
    }
    let apart = newer.started_at.duration_since(older.started_at).abs();
    let are_together = newer.member_id != older.member_id && apart <= TOGETHER;
    match are_together && has_one_history(newer.revision, older.revision) {
        true => Past::Same,
        false => Past::Gone,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::select::succession::tests::copies;

    /// Which of these copies of one life are left out.
    fn superseded(all: &[(&str, u64, u32, i64)]) -> Vec<i64> {
        let released = include_bytes!(
            "../../../lifeboat/tests/released/version-2/2026-12-20_153320/backup.json"
        );
        let copies = copies(all);
        let known = copies.iter().map(|copy| {
            let mut record = Record::from_json(released).unwrap();
            record.snapshot.revision = copy.revision;
            record.life = Some("2026-01-01_000000".into());
            (copy, record)
        });
        let known: Vec<_> = known.collect();
        let ends = known.iter().filter(|end| is_superseded(end, known.iter()));
        ends.map(|(copy, _)| copy.revision).collect()
    }

    #[test]
    fn only_a_copy_whose_own_node_has_come_further_is_left_out() {
        assert_eq!(
            superseded(&[("c", 1, 9, 300), ("a", 1, 8, 299), ("c", 1, 2, 100)]),
            [100]
        );
        // All were set back, and one has made a copy since.
        let set_back = [("a", 1, 9, 510), ("c", 1, 3, 1002), ("a", 1, 2, 1000)];
        assert_eq!(superseded(&set_back), [0; 0]);
    }

    #[test]
    fn the_members_of_a_lost_cluster_are_not_those_of_the_next_one_a_minute_later() {
        let backup = |member: &str, revision| Candidate {
            name: String::new(),
            sequence: 1,
            origin: String::new(),
            history_of: None,
            started_at: jiff::Timestamp::UNIX_EPOCH,
            cluster_id: "1".into(),
            member_id: member.into(),
            revision,
            cluster_uid: None,
            recorded_life: None,
            keys: 1,
            consistent_index: None,
            life: None,
            verified: true,
            held: false,
            disk_bytes: 0,
        };
        let compared = |newer, older| compared(&backup("a", newer), &backup("b", older));
        assert_eq!(compared(300, 301), Past::Same);
        assert_eq!(compared(6, 301), Past::Gone);
    }
}
