//! Which backups are of the same life of a cluster.
//!
//! A life is one history of changes. It ends when etcd begins again, with nothing or with older data: its backups then have something that the running
//! cluster does not have. The cluster id does not show this. etcd makes it from the addresses of the first members and a token, and kubeadm sets no
//! token. So the numbers in the records are compared, and if they fit together, the data is, too.
//!
//! In doubt, two backups are of different lives. That costs the space of a few backups. The other mistake costs the only backup of a lost cluster.

use crate::retention::rules::{Candidate, RecordedIncarnation};
use std::collections::{BTreeMap, BTreeSet};

/// etcd can write the index of an entry a moment before the revision that it makes (`server/etcdserver/server.go`, `getTxPostLockInsideApplyHook`).
const SLACK: i128 = 1;

/// So many lives are told apart. All before them count as one, so that this takes a limited time.
const MOST: usize = 16;

/// What the data of two backups shows, up to the lower revision of both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Past {
    Same,
    Different,
    /// Nothing that old is left to compare.
    Gone,
    /// One of them cannot be read now.
    Unreadable,
}

/// One life, as far as its backups were looked at. The newest one comes first.
struct Incarnation<'c> {
    /// The newest backup, proven if there is one.
    newest: &'c Candidate,
    /// How the records name it.
    recorded: BTreeSet<&'c RecordedIncarnation>,
    /// The lowest revision of each member. It never falls in one life.
    lowest: BTreeMap<&'c str, i64>,
}

impl<'c> Incarnation<'c> {
    fn add(&mut self, older: &'c Candidate) {
        self.recorded.extend(&older.recorded_life);
        // The revision can be too low if records are missing.
        if !older.verified {
            return;
        }
        self.lowest.insert(&older.member_id, older.revision);
        // A proven one can be compared better.
        if !self.newest.verified {
            self.newest = older;
        }
    }

    /// Whether the records say that an older backup is of this life. `None` if they do not say it.
    fn has_recorded(&self, older: &Candidate) -> Option<bool> {
        let own = older.recorded_life.as_ref()?;
        let is_same_node = |one: &&RecordedIncarnation| one.node == own.node;
        (self.recorded.iter().any(is_same_node)).then(|| self.recorded.contains(own))
    }

    fn has_fallen_to(&self, older: &Candidate) -> bool {
        let lowest = self.lowest.get(older.member_id.as_str());
        lowest.is_some_and(|lowest| *lowest < older.revision)
    }
}

/// Sets the life of each backup: 0 is the running one, which has the newest proven backup, 1 is the one before it, and so on. A backup of an
/// empty etcd gets the life of the next newer one. One that cannot be compared has none: it would be a life of its own otherwise, and take the place of
/// a lost cluster.
///
/// The records say it, because it was decided when each backup was made. `compare` looks at the data of two backups whose records do not. It is only asked
/// if their numbers fit together.
pub fn set_lives(candidates: &mut [Candidate], compare: &dyn Fn(&Candidate, &Candidate) -> Past) {
    let mut newest_first: Vec<_> = (0..).zip(candidates.iter()).collect();
    newest_first.sort_by(|(_, one), (_, other)| other.order().cmp(&one.order()));
    let mut lives: Vec<Incarnation<'_>> = Vec::new();
    let mut found: BTreeMap<usize, Option<usize>> = BTreeMap::new();
    let mut last = 0;
    let mut has_proven = false;
    for (place, candidate) in newest_first {
        // What is newer than all proven ones says nothing about them.
        has_proven |= candidate.verified;
        if candidate.is_empty() || !has_proven {
            found.insert(place, Some(last));
            continue;
        }
        let mut is_unknown = false;
        let recorded = lives
            .iter()
            .position(|life| life.has_recorded(candidate) == Some(true));
        let own = recorded.or_else(|| {
            lives.iter().position(|life| {
                life.has_recorded(candidate).is_none()
                    && !life.has_fallen_to(candidate)
                    && is_one_life(life.newest, candidate, compare, &mut is_unknown)
            })
        });
        if own.is_none() && is_unknown {
            found.insert(place, None);
            continue;
        }
        last = own.unwrap_or(lives.len()).min(MOST - 1);
        found.insert(place, Some(last));
        match lives.get_mut(last) {
            Some(life) => life.add(candidate),
            None => lives.push(Incarnation {
                newest: candidate,
                recorded: candidate.recorded_life.iter().collect(),
                lowest: BTreeMap::from([(candidate.member_id.as_str(), candidate.revision)]),
            }),
        }
    }
    for (place, life) in found {
        if let Some(candidate) = candidates.get_mut(place) {
            candidate.life = life;
        }
    }
}

/// How the record of a new backup names its life: as the newest backup does that has the same past, or else by its own name. `None` if that is unknown now.
/// An older one does not count: what began again from it has the same past, too.
#[must_use]
pub fn recorded_name(
    new: &Candidate,
    node: &str,
    candidates: &[Candidate],
    compare: &dyn Fn(&Candidate, &Candidate) -> Past,
) -> Option<String> {
    if new.is_empty() || !new.verified {
        return None;
    }
    let mut newest: BTreeMap<&str, &Candidate> = BTreeMap::new();
    for one in candidates.iter().filter(|one| one.name != new.name) {
        let recorded = one.recorded_life.as_ref();
        let Some(recorded) = recorded.filter(|recorded| recorded.node == node) else {
            continue;
        };
        let known = newest.entry(&recorded.first).or_insert(one);
        if (one.verified, one.order()) > (known.verified, known.order()) {
            *known = one;
        }
    }
    let mut lives: Vec<_> = newest.into_iter().collect();
    lives.sort_by(|(_, one), (_, other)| other.order().cmp(&one.order()));
    let mut is_unknown = false;
    let own = lives.into_iter().find(|(_, newest)| {
        let has_fallen = newest.member_id == new.member_id && newest.revision > new.revision;
        !has_fallen && is_one_life(new, newest, compare, &mut is_unknown)
    });
    match own {
        Some((name, _)) => Some(name.into()),
        None if is_unknown => None,
        None => Some(new.name.clone()),
    }
}

fn is_one_life(
    newer: &Candidate,
    older: &Candidate,
    compare: &dyn Fn(&Candidate, &Candidate) -> Past,
    is_unknown: &mut bool,
) -> bool {
    let is_other = |(one, other): (&String, &String)| one != other;
    let is_other_cluster = newer.cluster_id != older.cluster_id
        || (newer.cluster_uid.as_ref().zip(older.cluster_uid.as_ref())).is_some_and(is_other);
    if is_other_cluster || !fits_one_log(newer, older) {
        return false;
    }
    match compare(newer, older) {
        Past::Same => true,
        Past::Different => false,
        // An etcd that has just begun looks like a member that is behind. One that has passed the old revision has not as many keys.
        Past::Gone => newer.revision >= older.revision && newer.keys >= older.keys / 2,
        // A damaged one stays unreadable, and all that are older than it would be unknown.
        Past::Unreadable if !newer.verified => false,
        Past::Unreadable => {
            *is_unknown = true;
            false
        }
    }
}

/// Whether both can be states of one raft log. All members apply the same entries in the same order, and an entry makes at most one revision. After a
/// restore, the index begins again, and the revision does not.
fn fits_one_log(one: &Candidate, other: &Candidate) -> bool {
    let (Some(index), Some(other_index)) = (one.consistent_index, other.consistent_index) else {
        return true;
    };
    let entries = i128::from(index) - i128::from(other_index);
    let revisions = i128::from(one.revision) - i128::from(other.revision);
    // From the earlier state to the later one.
    let revisions = if entries < 0 { -revisions } else { revisions };
    // Of the same entry, either can be the earlier state.
    let least = if entries == 0 { -SLACK } else { 0 };
    (least..=entries.abs() + SLACK).contains(&revisions)
}
