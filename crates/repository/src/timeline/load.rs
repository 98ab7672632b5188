//! Builds the timeline from the backups and the change log of a repository.

use crate::change_log::confirmed::ConfirmedRevision;
use crate::change_log::{ChangeLog, ChangeLogError, taken_at};
use crate::directory::{Repository, RepositoryEntry, RepositoryError};
use crate::timeline::incarnation::{IncarnationSpan, TimelineBackup, TimelinePoint};
use crate::timeline::incarnation_matching::{IncarnationGroups, SegmentMatch, match_segments};
use change_log::{IncarnationId, LogHistory, MultiSegmentError, SegmentName};
use jiff::Timestamp;
use policy::metadata::Level;
use std::collections::BTreeMap;

#[derive(Debug, thiserror::Error)]
pub enum TimelineError {
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error(transparent)]
    ChangeLog(#[from] ChangeLogError),
    #[error("cannot use the change log: {0}")]
    Damaged(#[from] MultiSegmentError),
}

/// All cluster incarnations that a node's backups and change log cover.
pub struct Timeline {
    pub log: ChangeLog,
    /// When a running server confirmed that the log was complete, before the timeline was loaded.
    pub complete_at: Option<Timestamp>,
    /// Segments in the order in which they were recorded, each with its incarnation.
    pub(super) segments: Vec<(SegmentName, usize)>,
    /// Sorted by time.
    pub(super) backups: Vec<TimelineBackup>,
    pub(super) confirmed: Vec<ConfirmedRevision>,
}

fn verified_backups(repository: &Repository, entries: &[RepositoryEntry]) -> Vec<TimelineBackup> {
    let candidates = repository.candidates(entries, &|| ());
    let candidates: BTreeMap<_, _> = candidates
        .iter()
        .map(|item| (item.name.as_str(), item))
        .collect();
    let verified = entries.iter().filter_map(|entry| {
        let record = entry.metadata()?;
        if !record.verified.contains(&Level::Content) {
            return None;
        }
        let candidate = candidates.get(entry.name.as_str());
        let recorded = candidate.and_then(|item| item.recorded_incarnation.as_ref());
        Some(TimelineBackup {
            path: repository.root().join(&entry.name),
            snapshot: entry.backup()?.snapshot(),
            // Backups of unknown incarnation must not be grouped with a known one.
            incarnation: candidate
                .and_then(|item| item.incarnation)
                .unwrap_or(usize::MAX),
            started_at: recorded.map(|incarnation| incarnation.since),
            revision: record.snapshot.reached_revision(),
            at: taken_at(record),
            named_at: Timestamp::from_second(record.started_at.as_second()).ok()?,
            cluster_id: u64::from_str_radix(&record.member.cluster_id, 16).unwrap_or_default(),
            sequence: record.sequence,
            is_secondary: entry.is_secondary,
            cluster: record.cluster.clone(),
            keys: record.snapshot.total_keys,
        })
    });
    verified.collect()
}

impl Timeline {
    /// Builds the timeline for a query. Unreadable segments of a node's log are skipped, but in a
    /// download they are an error, because the download can be repeated.
    pub fn for_query(repository: &Repository) -> Result<Self, TimelineError> {
        let timeline = Self::load(repository, &repository.history_entries()?)?;
        if repository.is_single_backup() {
            for (name, _) in &timeline.segments {
                timeline.log.segment(name)?;
            }
        }
        Ok(timeline)
    }

    /// Builds the timeline from the verified backups in `entries` and the change log.
    pub fn load(
        repository: &Repository,
        entries: &[RepositoryEntry],
    ) -> Result<Self, TimelineError> {
        let log = ChangeLog::for_repository(repository);
        // Read first, so that the segments reach every confirmed revision.
        let confirmed = log.confirmed_revisions();
        let names: Vec<_> = log.list_segments()?.iter().map(|item| item.name).collect();
        let mut backups = verified_backups(repository, entries);
        let mut groups = IncarnationGroups::new(&backups, &names);
        let chunks = || names.chunk_by(|item, next| item.incarnation == next.incarnation);
        for (chunk, segments) in chunks().enumerate() {
            let links = groups.backup_groups().into_iter().map(|group| {
                let of_group = backups.iter().filter(|item| groups.key(item) == group);
                let mut newest_first: Vec<_> = of_group.collect();
                newest_first.sort_by_key(|backup| std::cmp::Reverse(backup.sequence));
                (match_segments(&log, segments, &newest_first), group)
            });
            let links: Vec<_> = links.collect();
            let best = links.iter().map(|(link, _)| *link).max();
            for (link, group) in links {
                if Some(link) == best && link != SegmentMatch::Different {
                    groups.join(chunk, group);
                }
            }
        }
        let segments = chunks().enumerate().flat_map(|(chunk, segments)| {
            let incarnation = groups.chunk_incarnation(chunk);
            segments.iter().map(move |name| (*name, incarnation))
        });
        let segments = segments.collect();
        for backup in &mut backups {
            backup.incarnation = groups.backup_incarnation(backup);
        }
        backups.sort_by_key(|backup| (backup.at, backup.revision));
        Ok(Timeline {
            log,
            segments,
            backups,
            confirmed,
            complete_at: None,
        })
    }

    /// Returns the verified backups, oldest first.
    pub fn backups(&self) -> &[TimelineBackup] {
        &self.backups
    }

    /// Returns the verified backups of an incarnation, oldest first.
    pub fn backups_in(&self, incarnation: usize) -> impl Iterator<Item = &TimelineBackup> {
        self.backups
            .iter()
            .filter(move |backup| backup.incarnation == incarnation)
    }

    pub(super) fn segments_in(&self, incarnation: usize) -> impl Iterator<Item = &SegmentName> {
        let segments = self.segments.iter();
        segments.filter_map(move |(name, owner)| (*owner == incarnation).then_some(name))
    }

    /// Returns the segments of an incarnation, split wherever the change log's own incarnation
    /// changes.
    pub fn incarnation_chunks(&self, incarnation: usize) -> Vec<Vec<SegmentName>> {
        let names: Vec<_> = self.segments_in(incarnation).copied().collect();
        let chunks = names.chunk_by(|item, next| item.incarnation == next.incarnation);
        chunks.map(<[_]>::to_vec).collect()
    }

    /// Returns the chunks that can lead to `point`.
    pub fn chunks_of(&self, point: &TimelinePoint) -> Vec<Vec<SegmentName>> {
        let mut chunks = self.incarnation_chunks(point.incarnation);
        if let Some(in_log) = point.in_log {
            chunks.retain(|names| names.first().is_some_and(|name| name.incarnation == in_log));
        }
        chunks
    }

    /// Returns the backups that can be combined with the log of `point`, oldest first. If etcd was
    /// rolled back to a state after its newest backup, the incarnation also has the backups of the
    /// fork, which reused the revisions.
    pub fn backups_for(&self, point: &TimelinePoint) -> Vec<&TimelineBackup> {
        let names = self
            .chunks_of(point)
            .pop()
            .filter(|_| point.in_log.is_some())
            .unwrap_or_default();
        let is_last_chunk = names.last() == self.segments.last().map(|(name, _)| name);
        let is_of_fork = |backup: &TimelineBackup| {
            names.last().is_some_and(|last| {
                backup.at > last.until
                    && if backup.revision > last.to.main() {
                        !is_last_chunk
                            && match_segments(&self.log, &names, &[backup])
                                == SegmentMatch::Different
                    } else {
                        !self.log.continues_snapshot(&names, &backup.snapshot)
                    }
            })
        };
        self.backups_in(point.incarnation)
            .filter(|backup| !is_of_fork(backup))
            .collect()
    }

    /// Returns all chunks of the change log in order, each with its incarnation.
    pub fn log_chunks(&self) -> Vec<(usize, Vec<SegmentName>)> {
        let parts = self
            .segments
            .chunk_by(|(item, _), (next, _)| item.incarnation == next.incarnation);
        let parts = parts.filter_map(|part| {
            let (_, incarnation) = part.first()?;
            Some((*incarnation, part.iter().map(|(name, _)| *name).collect()))
        });
        parts.collect()
    }

    /// Maps an incarnation of the change log to its number in the timeline.
    pub fn incarnation_number(&self, incarnation: IncarnationId) -> Option<usize> {
        let mut segments = self.segments.iter();
        let (_, number) = segments.find(|(name, _)| name.incarnation == incarnation)?;
        Some(*number)
    }

    /// Loads the history of the given segments. Unreadable segments count as missing.
    pub fn load_history(&self, names: &[SegmentName]) -> LogHistory<'static> {
        self.log.history_from_segments(names.iter()).0
    }

    /// Returns the incarnations and their numbers, newest first.
    pub fn incarnations(&self) -> Vec<(usize, IncarnationSpan)> {
        let running = self.running_incarnation();
        let mut spans: BTreeMap<usize, IncarnationSpan> = BTreeMap::new();
        let mut extend = |incarnation, since: Timestamp, until: Timestamp| {
            let known = spans.entry(incarnation).or_insert(IncarnationSpan {
                is_running: running == Some(incarnation),
                since,
                until,
                created_at: None,
                keys: None,
                newest: None,
            });
            known.since = known.since.min(since);
            known.until = known.until.max(until);
        };
        for backup in &self.backups {
            let since = backup.started_at.unwrap_or(backup.at).min(backup.at);
            extend(backup.incarnation, since, backup.at);
        }
        for (name, incarnation) in &self.segments {
            extend(*incarnation, name.since, name.until);
        }
        for backup in &self.backups {
            if let Some(incarnation) = spans.get_mut(&backup.incarnation) {
                incarnation.keys = Some(backup.keys);
                let name = backup.path.file_name();
                incarnation.newest = name.map(|name| name.to_string_lossy().into_owned());
                let created_at = backup.cluster.as_ref().and_then(|item| item.created_at);
                incarnation.created_at = created_at.or(incarnation.created_at);
            }
        }
        let mut spans: Vec<_> = spans.into_iter().collect();
        spans.sort_by_key(|(_, incarnation)| {
            std::cmp::Reverse((incarnation.until, incarnation.since))
        });
        spans
    }

    /// Returns the incarnation of `point`, unless it is the running one.
    #[must_use]
    pub fn previous_incarnation(&self, point: &TimelinePoint) -> Option<IncarnationSpan> {
        let mut spans = self.incarnations().into_iter();
        let (_, span) = spans.find(|(number, _)| *number == point.incarnation)?;
        Some(span).filter(|span| !span.is_running)
    }

    /// Returns the running incarnation: that of the backup with the highest sequence number,
    /// regardless of the clock, or one that began after it.
    pub fn running_incarnation(&self) -> Option<usize> {
        // An imported backup may be of another cluster, so it counts only if there is no local one.
        let backup = self
            .backups
            .iter()
            .max_by_key(|item| (!item.is_secondary, item.sequence));
        let has_backup = |incarnation| self.backups_in(incarnation).next().is_some();
        let since = self.segments.last().filter(|(name, incarnation)| {
            !has_backup(*incarnation) && backup.is_none_or(|backup| backup.at <= name.until)
        });
        let since = since.map(|(_, incarnation)| *incarnation);
        since.or(backup.map(|backup| backup.incarnation))
    }
}
