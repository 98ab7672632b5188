//! Which parts of the change log are of the same life as which backups.
//!
//! Backups are compared with one another, and the log with each database that it reads. Both use their own numbers. Here, one record decides: the last one of
//! a part of the log must be in a later backup of the same life.

use crate::change_log::ChangeLog;
use crate::directory::compared_pages::ComparedSnapshot;
use crate::directory::names::snapshot_file;
use crate::timeline::incarnation::KnownBackup;
use change_log::{Database, SegmentName};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// A damaged backup is left out, and an older one of the same life is asked. So many are.
const ASKED: usize = 3;

/// Backups and parts of the log, which are joined step by step.
pub(super) struct Groups {
    /// The life of each group of backups.
    backups: BTreeMap<(usize, bool), usize>,
    /// The life of each part of the log.
    chunks: Vec<usize>,
    /// The newest backup with data.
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

    /// An etcd that was emptied has begun again, although nothing in it shows that yet.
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

    /// A part of the log and a group of backups are of one life.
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

/// What the data of backups says about a part of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Link {
    Different,
    /// Compactions have removed what both had. Then the one that was made next to it counts, so many seconds before or after it.
    Possible(Reverse<u64>),
    Same,
}

/// Compares backups of one life, the newest one first, with a part of the log.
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

/// `None` if one of them cannot be read, or is damaged.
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
