//! Decides from origin records which histories a restore has replaced. Local and off-site backups
//! follow the same rules.
//!
//! A restored history replaces its parent if that was the intent, or if a node of the parent now
//! backs it up. It then also replaces what ran in between, such as a first attempt or a reset etcd.
//! A history that was still running after the restore is never replaced.

use crate::retention::rules::BackupCandidate;
pub use etcd_file::origin::{HexId, ParentHistory, RestoreOrigin};
use std::collections::{BTreeMap, BTreeSet};

/// What the backups of one history show. `T` orders events in time.
#[derive(Debug, Clone)]
pub struct HistorySummary<'h, T> {
    pub origin: Option<&'h RestoreOrigin>,
    pub cluster_id: Option<HexId>,
    /// Identifies the Kubernetes cluster. A restore preserves it.
    pub uid: Option<&'h String>,
    pub members: Vec<HexId>,
    /// The name of the first backup on each node.
    pub first_backups: BTreeSet<String>,
    pub start: T,
    /// When the history was last seen running.
    pub end: T,
}

/// A restore that an origin record explains. All numbers are keys of histories.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedRestore {
    pub child: usize,
    /// The parent and the last shared revision, if only one history can be the parent.
    pub shared_past: Option<(usize, i64)>,
    pub replaced: Vec<usize>,
}

type Histories<'h, T> = BTreeMap<usize, HistorySummary<'h, T>>;
type Keyed<'s, 'h, T> = (usize, &'s HistorySummary<'h, T>);

/// Returns the recorded restores, oldest first. `shares_node` returns whether a node that backed up
/// the first history went on to back up the second.
pub fn recorded_restores<T: Ord + Copy>(
    histories: &Histories<'_, T>,
    shares_node: &dyn Fn(usize, usize) -> bool,
) -> Vec<RecordedRestore> {
    let mut all: Vec<_> = histories.iter().map(|(key, own)| (*key, own)).collect();
    all.sort_by_key(|(_, own)| own.start);
    let mut restores: Vec<RecordedRestore> = Vec::new();
    for (position, &(child, new)) in all.iter().enumerate() {
        let earlier = all.get(..position).unwrap_or_default();
        let Some(origin) = new.origin.filter(|own| !is_copy(own, new, earlier)) else {
            continue;
        };
        let mut parents = possible_parents(&origin.parent, new, earlier);
        let shared_past = match parents.as_slice() {
            [(only, _)] => Some((*only, origin.parent.revision)),
            _ => None,
        };
        let is_on_node = |old: &Keyed<'_, '_, T>| shares_node(old.0, child);
        if parents.iter().any(is_on_node) {
            parents.retain(is_on_node);
        } else if !origin.replaces_parent {
            parents.clear();
        } else if parents.is_empty() {
            // The parent's backups are elsewhere, so the restore replaced what the node had before.
            parents.extend(earlier.iter().copied().rfind(is_on_node));
        }
        // Of several consecutive histories, the last is either the parent or ran in between.
        let parent = parents.pop().filter(|(_, last)| {
            last.end < new.start && parents.iter().all(|(_, other)| other.end < last.start)
        });
        let mut replaced: Vec<_> = parent.iter().map(|(key, _)| *key).collect();
        for &(key, old) in earlier {
            let is_between =
                parent.is_some_and(|(_, parent)| parent.end < old.start) && old.end < new.start;
            let took_over = |from: &usize| {
                let mut own = restores.iter().filter(|restore| restore.child == key);
                shares_node(*from, key) || own.any(|restore| restore.replaced.contains(from))
            };
            if is_between
                && (shares_node(key, child)
                    || origin.replaces_parent && replaced.iter().any(took_over))
            {
                replaced.push(key);
            }
        }
        restores.push(RecordedRestore {
            child,
            shared_past,
            replaced,
        });
    }
    restores
}

/// Returns whether `history` merely inherited its record through a restore by another tool.
fn is_copy<T>(
    origin: &RestoreOrigin,
    history: &HistorySummary<'_, T>,
    earlier: &[Keyed<'_, '_, T>],
) -> bool {
    let mut known = earlier.iter().filter_map(|(_, old)| old.origin);
    origin.cluster_id.is_some() && origin.cluster_id != history.cluster_id
        || known.any(|old| old.id == origin.id || old.parent.restore == Some(origin.id))
}

fn possible_parents<'s, 'h, T>(
    parent: &ParentHistory,
    child: &HistorySummary<'h, T>,
    earlier: &[Keyed<'s, 'h, T>],
) -> Vec<Keyed<'s, 'h, T>> {
    let is_named = |old: &HistorySummary<'h, T>| {
        let name = parent.first_backup.as_ref();
        name.is_some_and(|name| old.first_backups.contains(name))
    };
    let mut found = earlier.to_vec();
    found.retain(|(_, old)| {
        // All members may have been replaced since the backup was taken.
        let has_identity = old.members.iter().any(|id| parent.members.contains(id))
            || old.uid.is_some() && is_named(old);
        has_identity && old.uid == child.uid && old.origin.map(|own| own.id) == parent.restore
    });
    if found.iter().any(|(_, old)| is_named(old)) {
        found.retain(|(_, old)| is_named(old));
    }
    found
}

/// The incarnations of local backups that recorded restores have ended and begun.
#[derive(Debug, Default)]
pub struct Replacements(Vec<RecordedRestore>);

impl Replacements {
    pub fn find(candidates: &[BackupCandidate]) -> Self {
        let mut histories: Histories<'_, &str> = BTreeMap::new();
        let mut nodes: BTreeMap<usize, BTreeSet<&String>> = BTreeMap::new();
        for backup in candidates {
            let has_data = backup.verified && !backup.is_empty();
            let Some(key) = backup.incarnation.filter(|_| has_data) else {
                continue;
            };
            // Names serve as times, because they increase even if a node's clock is set back.
            let name = backup.name.as_str();
            let own = histories.entry(key).or_insert_with(|| HistorySummary {
                origin: None,
                cluster_id: HexId::parse(&backup.cluster_id),
                uid: None,
                members: Vec::new(),
                first_backups: BTreeSet::new(),
                start: name,
                end: name,
            });
            own.origin = own.origin.or(backup.restore.as_ref());
            own.uid = own.uid.or(backup.cluster_uid.as_ref());
            own.members.extend(HexId::parse(&backup.member_id));
            (own.start, own.end) = (own.start.min(name), own.end.max(name));
            if let Some(recorded) = &backup.recorded_incarnation {
                own.start = own.start.min(recorded.first.as_str());
                own.first_backups.insert(recorded.first.clone());
                nodes.entry(key).or_default().insert(&recorded.node);
            }
        }
        let mut restores = recorded_restores(&histories, &|old, new| {
            let both = nodes.get(&old).zip(nodes.get(&new));
            both.is_some_and(|(old, new)| !old.is_disjoint(new))
        });
        restores.retain(|restore| !restore.replaced.is_empty());
        Replacements(restores)
    }

    /// Returns whether a restore replaced the backup's incarnation.
    pub fn is_replaced(&self, backup: &BackupCandidate) -> bool {
        let mut replaced = self.0.iter().flat_map(|restore| &restore.replaced);
        replaced.any(|old| Some(*old) == backup.incarnation)
    }

    /// Returns whether an incarnation began with a restore that replaced another one.
    pub(crate) fn is_replacement(&self, incarnation: Option<usize>) -> bool {
        self.0.iter().any(|own| Some(own.child) == incarnation)
    }
}
