//! Determines which change log segments and backups belong to the same incarnation.
//!
//! Backups and the change log number their incarnations independently. A single MVCC record links
//! them: the last one of a segment must be present in a later backup of the same incarnation.

use crate::change_log::ChangeLog;
use crate::directory::compared_pages::ComparedSnapshot;
use crate::directory::names::snapshot_file;
use crate::timeline::incarnation::KnownBackup;
use change_log::{Database, SegmentName};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// How many backups of an incarnation are tried, newest first, if some are corrupt.
const ASKED: usize = 3;

/// Groups of backups and chunks of the change log, merged step by step into incarnations.
pub(super) struct Groups {
    /// The incarnation of each group of backups.
    backups: BTreeMap<(usize, bool), usize>,
    /// The incarnation of each chunk of consecutive segments.
    chunks: Vec<usize>,
    /// The sequence number of the newest non-empty backup.
    newest_with_data: Option<u64>,
}

impl Groups {
    pub(super) fn of(backups: &[KnownBackup], names: &[SegmentName]) -> Self {
        let with_data = backups.iter().filter(|backup| backup.revision > 1);
        let newest_with_data = with_data.map(|backup| backup.order).max();
        let mut groups = Groups {
            backups: BTreeMap::new(),
            chunks: Vec::new(),
            newest_with_data,
        };
        let keys: BTreeSet<_> = backups.iter().map(|backup| groups.key(backup)).collect();
        groups.backups = keys.into_iter().zip(0..).collect();
        let chunks = names.chunk_by(|one, next| one.life == next.life).count();
        let first = groups.backups.len();
        groups.chunks = (first..first + chunks).collect();
        groups
    }

    /// Returns the group of a backup. An emptied etcd is a new incarnation, although its data does
    /// not show that yet.
    fn key(&self, backup: &KnownBackup) -> (usize, bool) {
        let newest = self.newest_with_data;
        let is_emptied = backup.revision <= 1 && newest.is_some_and(|newest| backup.order > newest);
        (backup.life, is_emptied)
    }

    pub(super) fn of_backups(&self) -> Vec<(usize, bool)> {
        self.backups.keys().copied().collect()
    }

    pub(super) fn is_of(&self, backup: &KnownBackup, group: (usize, bool)) -> bool {
        self.key(backup) == group
    }

    /// Merges a chunk and a group of backups into one incarnation.
    pub(super) fn join(&mut self, chunk: usize, group: (usize, bool)) {
        let (Some(life), Some(other)) = (
            self.backups.get(&group).copied(),
            self.chunks.get(chunk).copied(),
        ) else {
            return;
        };
        let all = self.backups.values_mut().chain(&mut self.chunks);
        all.filter(|one| **one == other).for_each(|one| *one = life);
    }

    pub(super) fn life_of(&self, backup: &KnownBackup) -> usize {
        self.backups
            .get(&self.key(backup))
            .copied()
            .unwrap_or_default()
    }

    pub(super) fn life_of_chunk(&self, chunk: usize) -> usize {
        self.chunks.get(chunk).copied().unwrap_or_default()
    }
}

/// How well a chunk of the change log matches a group of backups, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Link {
    Different,
    /// Compaction removed the records that both had. The backup closest in time wins; the value is
    /// its distance in seconds.
    Possible(Reverse<u64>),
    Same,
}

/// Compares a chunk of the change log with the backups of one incarnation, given newest first.
pub(super) fn link(log: &ChangeLog, segments: &[SegmentName], backups: &[&KnownBackup]) -> Link {
    let ids = segments.first().map(|first| first.life.cluster_id);
    let of_cluster = backups.iter().filter(|one| Some(one.cluster_id) == ids);
    let mut found = Link::Different;
    for backup in of_cluster.take(ASKED) {
        match compare(log, segments, backup) {
            Some(link @ (Link::Same | Link::Different)) => return link,
            link => found = found.max(link.unwrap_or(Link::Different)),
        }
    }
    found
}

/// Returns `None` if the backup or a segment is unreadable or corrupt.
fn compare(log: &ChangeLog, segments: &[SegmentName], backup: &KnownBackup) -> Option<Link> {
    let (first, last) = (segments.first()?, segments.last()?);
    let of = |is_same| if is_same { Link::Same } else { Link::Different };
    // The log of an etcd that was empty begins with its first change, after its first backup.
    if backup.revision <= 1 {
        return Some(of(first.after.main() <= 1 && first.until >= backup.at));
    }
    let name = backup.path.file_name()?.to_str()?;
    let file = ComparedSnapshot::open(&backup.path.join(snapshot_file(name)))?;
    let database = Database::open(&file).ok()?;
    let is_before = |name: &&SegmentName| name.to.main() <= backup.revision;
    let before = segments.iter().rfind(is_before);
    let head = log.segment(before.unwrap_or(first)).ok()?;
    let compared = match before {
        Some(_) => database.has_last_of(head.head()).ok()?,
        None if first.after.main() <= backup.revision => {
            let (history, _) = log.history_of(std::iter::once(first));
            Some(history.continues(&database).ok()?)
        }
        None => None,
    };
    let link = match compared {
        Some(is_same) => of(is_same),
        None if database.fits(head.head()) => {
            let after = backup.at.duration_since(last.until).as_secs().max(0);
            let before = first.since.duration_since(backup.at).as_secs().max(0);
            Link::Possible(Reverse(after.max(before).unsigned_abs()))
        }
        None => Link::Different,
    };
    let is_damaged = link == Link::Different && file.damage(&backup.path, &|| ()).is_some();
    (!is_damaged).then_some(link)
}
