//! Groups backups by cluster incarnation.
//!
//! An incarnation is one continuous history of changes. It ends when etcd is reset or restored, so
//! its backups contain data that the running cluster lacks. The cluster ID does not reveal this:
//! etcd derives it from the initial members' addresses and a token, and kubeadm sets no token.
//! Instead, the backups' metadata is compared and, if that is consistent, their data.
//!
//! When in doubt, two backups are assigned to different incarnations. That costs the space of a few
//! backups, whereas the opposite mistake can cost the only backup of a lost cluster.

use crate::retention::rules::{BackupCandidate, RecordedIncarnation};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// etcd can persist an entry's index just before the revision that it creates
/// (`server/etcdserver/server.go`, `getTxPostLockInsideApplyHook`).
const REVISION_SLACK: i128 = 1;

/// Bounds the running time: all older incarnations are treated as one.
const MAX_INCARNATIONS: usize = 16;

/// The result of comparing the data of two backups, up to the lower of their revisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HistoryComparison {
    Same,
    Different,
    /// No history that old remains to be compared.
    Gone,
    /// One of the backups is currently unreadable.
    Unreadable,
}

/// An incarnation, built up from its backups, newest first.
struct Incarnation<'c> {
    /// The newest backup, preferring verified ones.
    newest: &'c BackupCandidate,
    /// The names that backup metadata gives this incarnation.
    recorded: BTreeSet<&'c RecordedIncarnation>,
    /// The lowest revision seen per member. Revisions never decrease within an incarnation.
    lowest: BTreeMap<&'c str, i64>,
}

impl<'c> Incarnation<'c> {
    fn add(&mut self, older: &'c BackupCandidate) {
        self.recorded.extend(&older.recorded_incarnation);
        // An unverified backup may lack records, so its revision may be too low.
        if !older.verified {
            return;
        }
        self.lowest.insert(&older.member_id, older.revision);
        // A verified backup is a better basis for comparison.
        if !self.newest.verified {
            self.newest = older;
        }
    }

    /// Returns whether metadata assigns `older` to this incarnation, or `None` if it does not say.
    fn has_recorded(&self, older: &BackupCandidate) -> Option<bool> {
        let own = older.recorded_incarnation.as_ref()?;
        let is_same_node = |known: &&RecordedIncarnation| known.node == own.node;
        (self.recorded.iter().any(is_same_node)).then(|| self.recorded.contains(own))
    }

    fn has_lower_revision_than(&self, older: &BackupCandidate) -> bool {
        let lowest = self.lowest.get(older.member_id.as_str());
        lowest.is_some_and(|lowest| *lowest < older.revision)
    }
}

/// Numbers the incarnation of each backup: 0 is the current one, which has the newest verified
/// backup, 1 is the previous one, and so on. A backup of an empty etcd joins the next newer backup.
/// A backup that cannot be compared gets no number, because as an incarnation of its own it could
/// displace a lost cluster.
///
/// The incarnation recorded when a backup was taken has priority. Otherwise `compare` inspects the
/// data of two backups, provided that their metadata is consistent.
pub fn assign_incarnations(
    candidates: &mut [BackupCandidate],
    compare: &dyn Fn(&BackupCandidate, &BackupCandidate) -> HistoryComparison,
) {
    let mut newest_first: Vec<_> = (0..).zip(candidates.iter()).collect();
    newest_first.sort_by_key(|&(_, backup)| Reverse(backup.order()));
    let mut incarnations: Vec<Incarnation<'_>> = Vec::new();
    let mut assigned: BTreeMap<usize, Option<usize>> = BTreeMap::new();
    let mut last = 0;
    let mut has_verified = false;
    for (index, candidate) in newest_first {
        // Backups newer than all verified ones say nothing about those.
        has_verified |= candidate.verified;
        if candidate.is_empty() || !has_verified {
            assigned.insert(index, Some(last));
            continue;
        }
        let mut is_unknown = false;
        let recorded = incarnations
            .iter()
            .position(|incarnation| incarnation.has_recorded(candidate) == Some(true));
        let matched = recorded.or_else(|| {
            incarnations.iter().position(|incarnation| {
                incarnation.has_recorded(candidate).is_none()
                    && !incarnation.has_lower_revision_than(candidate)
                    && is_same_incarnation(incarnation.newest, candidate, compare, &mut is_unknown)
            })
        });
        if matched.is_none() && is_unknown {
            assigned.insert(index, None);
            continue;
        }
        last = matched
            .unwrap_or(incarnations.len())
            .min(MAX_INCARNATIONS - 1);
        assigned.insert(index, Some(last));
        match incarnations.get_mut(last) {
            Some(incarnation) => incarnation.add(candidate),
            None => incarnations.push(Incarnation {
                newest: candidate,
                recorded: candidate.recorded_incarnation.iter().collect(),
                lowest: BTreeMap::from([(candidate.member_id.as_str(), candidate.revision)]),
            }),
        }
    }
    for (index, incarnation) in assigned {
        if let Some(candidate) = candidates.get_mut(index) {
            candidate.incarnation = incarnation;
        }
    }
}

/// Returns the incarnation name for a new backup's metadata: that of a backup with the same
/// history, or else the backup's own name. Returns `None` if it cannot be determined yet.
///
/// Only each incarnation's newest backup is compared, because a cluster that was restored from an
/// older one shares its history too.
#[must_use]
pub fn incarnation_name(
    new: &BackupCandidate,
    node: &str,
    candidates: &[BackupCandidate],
    compare: &dyn Fn(&BackupCandidate, &BackupCandidate) -> HistoryComparison,
) -> Option<String> {
    if new.is_empty() || !new.verified {
        return None;
    }
    let mut newest: BTreeMap<&str, &BackupCandidate> = BTreeMap::new();
    for backup in candidates.iter().filter(|backup| backup.name != new.name) {
        let recorded = backup.recorded_incarnation.as_ref();
        // A renamed node is still the same member.
        let is_same_member = backup.member_id == new.member_id;
        let Some(recorded) = recorded.filter(|own| is_same_member || own.node == node) else {
            continue;
        };
        let known = newest.entry(&recorded.first).or_insert(backup);
        if (backup.verified, backup.order()) > (known.verified, known.order()) {
            *known = backup;
        }
    }
    let mut incarnations: Vec<_> = newest.into_iter().collect();
    incarnations.sort_by_key(|&(_, backup)| Reverse(backup.order()));
    let mut is_unknown = false;
    let matched = incarnations.into_iter().find(|(_, newest)| {
        let has_regressed = newest.member_id == new.member_id && newest.revision > new.revision;
        !has_regressed && is_same_incarnation(new, newest, compare, &mut is_unknown)
    });
    match matched {
        Some((name, _)) => Some(name.into()),
        None if is_unknown => None,
        None => Some(new.name.clone()),
    }
}

fn is_same_incarnation(
    newer: &BackupCandidate,
    older: &BackupCandidate,
    compare: &dyn Fn(&BackupCandidate, &BackupCandidate) -> HistoryComparison,
    is_unknown: &mut bool,
) -> bool {
    let is_other = |(uid, other): (&String, &String)| uid != other;
    let is_other_cluster = newer.cluster_id != older.cluster_id
        || (newer.cluster_uid.as_ref().zip(older.cluster_uid.as_ref())).is_some_and(is_other);
    let position = |backup: &BackupCandidate| (backup.consistent_index, backup.revision);
    if is_other_cluster || !fit_one_raft_log(position(newer), position(older)) {
        return false;
    }
    match compare(newer, older) {
        HistoryComparison::Same => true,
        HistoryComparison::Different => false,
        // A freshly reset etcd looks like a lagging member. If it has passed the old revision, it
        // still has far fewer keys.
        HistoryComparison::Gone => newer.revision >= older.revision && newer.keys >= older.keys / 2,
        // A corrupt backup stays unreadable, which would leave all older ones unassigned.
        HistoryComparison::Unreadable if !newer.verified => false,
        HistoryComparison::Unreadable => {
            *is_unknown = true;
            false
        }
    }
}

/// Returns whether two pairs of Raft index and revision can be states of the same log. All members
/// apply the same entries in order, and an entry creates at most one revision. A restore resets the
/// index, but not the revision.
pub fn fit_one_raft_log(first: (Option<u64>, i64), second: (Option<u64>, i64)) -> bool {
    let ((Some(index), revision), (Some(second_index), second_revision)) = (first, second) else {
        return true;
    };
    let entries = i128::from(index) - i128::from(second_index);
    let revisions = i128::from(revision) - i128::from(second_revision);
    // Count from the earlier state to the later one.
    let revisions = if entries < 0 { -revisions } else { revisions };
    // At the same index, either state can be the earlier one.
    let min = if entries == 0 { -REVISION_SLACK } else { 0 };
    (min..=entries.abs() + REVISION_SLACK).contains(&revisions)
}
