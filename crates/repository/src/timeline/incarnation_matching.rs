//! Determines which change log segments and backups belong to the same incarnation.
//!
//! Backups and the change log number their incarnations independently. A single MVCC record links
//! them: the last one of a segment must be present in a later backup of the same incarnation.

use crate::change_log::ChangeLog;
use crate::directory::snapshot_read_tracker::ComparedSnapshot;
use crate::timeline::incarnation::TimelineBackup;
use change_log::{SegmentName, SourceDatabase};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// How many backups of an incarnation are tried, newest first, if some are corrupt.
const MAX_BACKUPS_COMPARED: usize = 3;

/// Groups of backups and chunks of the change log, merged step by step into incarnations.
pub(super) struct IncarnationGroups {
    /// The incarnation of each group of backups.
    backups: BTreeMap<(usize, bool), usize>,
    /// The incarnation of each chunk of consecutive segments.
    chunks: Vec<usize>,
    /// The sequence number of the newest non-empty backup.
    newest_with_data: Option<u64>,
}

impl IncarnationGroups {
    pub(super) fn new(backups: &[TimelineBackup], names: &[SegmentName]) -> Self {
        let with_data = backups.iter().filter(|backup| backup.revision > 1);
        let newest_with_data = with_data.map(|backup| backup.sequence).max();
        let mut groups = IncarnationGroups {
            backups: BTreeMap::new(),
            chunks: Vec::new(),
            newest_with_data,
        };
        let keys: BTreeSet<_> = backups.iter().map(|backup| groups.key(backup)).collect();
        groups.backups = keys.into_iter().zip(0..).collect();
        let chunks = names
            .chunk_by(|name, next| name.incarnation == next.incarnation)
            .count();
        let first = groups.backups.len();
        groups.chunks = (first..first + chunks).collect();
        groups
    }

    /// Returns the group of a backup. An emptied etcd is a new incarnation, although its data does
    /// not show that yet.
    pub(super) fn key(&self, backup: &TimelineBackup) -> (usize, bool) {
        let newest = self.newest_with_data;
        let is_emptied =
            backup.revision <= 1 && newest.is_some_and(|newest| backup.sequence > newest);
        (backup.incarnation, is_emptied)
    }

    pub(super) fn backup_groups(&self) -> Vec<(usize, bool)> {
        self.backups.keys().copied().collect()
    }

    /// Merges a chunk and a group of backups into one incarnation.
    pub(super) fn join(&mut self, chunk: usize, group: (usize, bool)) {
        let (Some(target), Some(other)) = (
            self.backups.get(&group).copied(),
            self.chunks.get(chunk).copied(),
        ) else {
            return;
        };
        let all = self.backups.values_mut().chain(&mut self.chunks);
        all.filter(|id| **id == other).for_each(|id| *id = target);
    }

    pub(super) fn backup_incarnation(&self, backup: &TimelineBackup) -> usize {
        self.backups
            .get(&self.key(backup))
            .copied()
            .unwrap_or_default()
    }

    pub(super) fn chunk_incarnation(&self, chunk: usize) -> usize {
        self.chunks.get(chunk).copied().unwrap_or_default()
    }
}

/// How well a chunk of the change log matches a group of backups, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SegmentMatch {
    Different,
    /// Compaction removed the records that both had. The backup closest in time wins; the value is
    /// its distance in seconds.
    Possible(Reverse<u64>),
    /// The records match, but the log was not following that etcd when the backup was taken. A
    /// restored cluster and its parent match in this way too, and must not be merged.
    SharedPast(Reverse<u64>),
    Same,
}

/// Compares a chunk of the change log with the backups of one incarnation, given newest first.
pub(super) fn match_segments(
    log: &ChangeLog,
    segments: &[SegmentName],
    backups: &[&TimelineBackup],
) -> SegmentMatch {
    let cluster_id = segments.first().map(|first| first.incarnation.cluster_id);
    let of_cluster = backups
        .iter()
        .filter(|backup| Some(backup.cluster_id) == cluster_id);
    let mut best = SegmentMatch::Different;
    for backup in of_cluster.take(MAX_BACKUPS_COMPARED) {
        match compare(log, segments, backup) {
            Some(
                link @ (SegmentMatch::Same | SegmentMatch::SharedPast(_) | SegmentMatch::Different),
            ) => return link,
            link => best = best.max(link.unwrap_or(SegmentMatch::Different)),
        }
    }
    best
}

/// Returns `None` if the backup or a segment is unreadable or corrupt.
fn compare(
    log: &ChangeLog,
    segments: &[SegmentName],
    backup: &TimelineBackup,
) -> Option<SegmentMatch> {
    let (first, last) = (segments.first()?, segments.last()?);
    let to_match = |is_same| {
        if is_same {
            SegmentMatch::Same
        } else {
            SegmentMatch::Different
        }
    };
    // The log of an etcd that was empty begins with its first change, after its first backup.
    if backup.revision <= 1 {
        return Some(to_match(
            first.after.main() <= 1 && first.until >= backup.at,
        ));
    }
    let file = ComparedSnapshot::open(&backup.snapshot)?;
    let database = SourceDatabase::open(&file).ok()?;
    let is_before = |name: &&SegmentName| name.to.main() <= backup.revision;
    let before = segments.iter().rfind(is_before);
    let head = log.segment(before.unwrap_or(first)).ok()?;
    let compared = match before {
        Some(_) => database.has_last_record(head.head()).ok()?.or_else(|| {
            // After a merge, that record can be long compacted. Without other evidence, a restored
            // cluster that still has it would be the better match.
            let containing = segments
                .iter()
                .filter(|name| name.after.main() < backup.revision && !is_before(name));
            let (history, _) = log.history_from_segments(containing);
            history.continues(&database).ok().filter(|is_same| *is_same)
        }),
        None if first.after.main() <= backup.revision => {
            let (history, _) = log.history_from_segments(std::iter::once(first));
            Some(history.continues(&database).ok()?)
        }
        None => None,
    };
    let after = backup.at.duration_since(last.until).as_secs().max(0);
    let before = first.since.duration_since(backup.at).as_secs().max(0);
    let distance = Reverse(after.max(before).unsigned_abs());
    let link = match compared {
        Some(true)
            if backup.at < first.since
                || backup.at > last.until && backup.revision < last.to.main() =>
        {
            SegmentMatch::SharedPast(distance)
        }
        Some(is_same) => to_match(is_same),
        None if database.is_raft_consistent_with(head.head()) => SegmentMatch::Possible(distance),
        None => SegmentMatch::Different,
    };
    let is_damaged =
        link == SegmentMatch::Different && file.find_corruption(&backup.path, &|| ()).is_some();
    (!is_damaged).then_some(link)
}
