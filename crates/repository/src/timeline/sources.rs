//! Builds the timeline from the backups and the change log of a repository.

use super::error::TimelineError;
use crate::change_log::{ChangeLog, taken_at};
use crate::directory::{Repository, RepositoryEntry};
use crate::timeline::incarnation::{IncarnationSpan, TimelineBackup, TimelinePoint};
use crate::timeline::segment_links::{IncarnationGroups, SegmentMatch, match_segments};
use change_log::{IncarnationId, LogHistory, SegmentName};
use jiff::Timestamp;
use policy::metadata::Level;
use std::collections::BTreeMap;

/// All cluster incarnations that a node's backups and change log cover.
pub struct Timeline {
    pub log: ChangeLog,
    /// Segments in the order in which they were recorded, each with its incarnation.
    pub(super) segments: Vec<(SegmentName, usize)>,
    /// Sorted by time.
    pub(super) backups: Vec<TimelineBackup>,
}

fn verified_backups(repository: &Repository, entries: &[RepositoryEntry]) -> Vec<TimelineBackup> {
    let candidates = repository.candidates(entries, &|| ());
    let candidates: BTreeMap<_, _> = candidates
        .iter()
        .map(|one| (one.name.as_str(), one))
        .collect();
    let proven = entries.iter().filter_map(|entry| {
        let record = entry.metadata()?;
        if !record.verified.contains(&Level::Content) {
            return None;
        }
        let candidate = candidates.get(entry.name.as_str());
        let recorded = candidate.and_then(|one| one.recorded_life.as_ref());
        Some(TimelineBackup {
            path: repository.root().join(&entry.name),
            // Backups of unknown incarnation must not be grouped with a known one.
            life: candidate.and_then(|one| one.life).unwrap_or(usize::MAX),
            began: recorded.map(|life| life.since),
            revision: record.snapshot.reached_revision(),
            at: taken_at(record),
            cluster_id: u64::from_str_radix(&record.member.cluster_id, 16).unwrap_or_default(),
            order: record.sequence,
            is_secondary: entry.is_secondary,
            cluster: record.cluster.clone(),
            keys: record.snapshot.total_keys,
        })
    });
    proven.collect()
}

impl Timeline {
    /// Builds the timeline from the verified backups in `entries` and the change log.
    pub fn load(
        repository: &Repository,
        entries: &[RepositoryEntry],
    ) -> Result<Self, TimelineError> {
        let log = ChangeLog::for_repository(repository);
        let names: Vec<_> = log
            .list_segments()?
            .into_iter()
            .map(|one| one.name)
            .collect();
        let mut backups = verified_backups(repository, entries);
        let mut groups = IncarnationGroups::new(&backups, &names);
        let chunks = || names.chunk_by(|one, next| one.life == next.life);
        for (chunk, segments) in chunks().enumerate() {
            let links = groups.backup_groups().into_iter().map(|group| {
                let of_group = backups.iter().filter(|one| groups.is_in_group(one, group));
                let mut newest_first: Vec<_> = of_group.collect();
                newest_first.sort_by_key(|backup| std::cmp::Reverse(backup.order));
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
            let life = groups.chunk_incarnation(chunk);
            segments.iter().map(move |name| (*name, life))
        });
        let segments = segments.collect();
        for backup in &mut backups {
            backup.life = groups.backup_incarnation(backup);
        }
        backups.sort_by_key(|backup| (backup.at, backup.revision));
        Ok(Timeline {
            log,
            segments,
            backups,
        })
    }

    /// Returns the verified backups, oldest first.
    #[must_use]
    pub fn backups(&self) -> &[TimelineBackup] {
        &self.backups
    }

    /// Returns the verified backups of an incarnation, oldest first.
    pub fn backups_in(&self, life: usize) -> impl Iterator<Item = &TimelineBackup> {
        self.backups.iter().filter(move |one| one.life == life)
    }

    /// Returns the segments of an incarnation, split wherever the change log's own incarnation
    /// changes.
    pub fn incarnation_chunks(&self, life: usize) -> Vec<Vec<SegmentName>> {
        let of_life = self.segments.iter().filter(|(_, of)| *of == life);
        let names: Vec<_> = of_life.map(|(name, _)| *name).collect();
        let chunks = names.chunk_by(|one, next| one.life == next.life);
        chunks.map(<[_]>::to_vec).collect()
    }

    /// Returns all chunks of the change log in order, each with its incarnation.
    pub fn log_chunks(&self) -> Vec<(usize, Vec<SegmentName>)> {
        let parts = self
            .segments
            .chunk_by(|(one, _), (next, _)| one.life == next.life);
        let parts = parts.filter_map(|part| {
            let (_, life) = part.first()?;
            Some((*life, part.iter().map(|(name, _)| *name).collect()))
        });
        parts.collect()
    }

    /// Maps an incarnation of the change log to its number in the timeline.
    pub fn incarnation_number(&self, life: IncarnationId) -> Option<usize> {
        let mut segments = self.segments.iter();
        let (_, found) = segments.find(|(name, _)| name.life == life)?;
        Some(*found)
    }

    /// Loads the history of the given segments. Unreadable segments count as missing.
    pub fn load_history(&self, names: &[SegmentName]) -> LogHistory<'static> {
        self.log.history_from_segments(names.iter()).0
    }

    /// Returns the incarnations and their numbers, newest first.
    #[must_use]
    pub fn incarnations(&self) -> Vec<(usize, IncarnationSpan)> {
        let running = self.running_incarnation();
        let mut lives: BTreeMap<usize, IncarnationSpan> = BTreeMap::new();
        let mut see = |life, since: Timestamp, until: Timestamp| {
            let known = lives.entry(life).or_insert(IncarnationSpan {
                is_running: running == Some(life),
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
            let since = backup.began.unwrap_or(backup.at).min(backup.at);
            see(backup.life, since, backup.at);
        }
        for (name, life) in &self.segments {
            see(*life, name.since, name.until);
        }
        for backup in &self.backups {
            if let Some(life) = lives.get_mut(&backup.life) {
                life.keys = Some(backup.keys);
                let name = backup.path.file_name();
                life.newest = name.map(|name| name.to_string_lossy().into_owned());
                let created_at = backup.cluster.as_ref().and_then(|one| one.created_at);
                life.created_at = created_at.or(life.created_at);
            }
        }
        let mut lives: Vec<_> = lives.into_iter().collect();
        lives.sort_by_key(|(_, life)| std::cmp::Reverse((life.until, life.since)));
        lives
    }

    /// Returns the incarnation of `moment`, unless it is the running one.
    #[must_use]
    pub fn previous_incarnation(&self, moment: &TimelinePoint) -> Option<IncarnationSpan> {
        let mut lives = self.incarnations().into_iter();
        let (_, life) = lives.find(|(number, _)| *number == moment.life)?;
        Some(life).filter(|life| !life.is_running)
    }

    /// Returns the running incarnation: that of the backup with the highest sequence number,
    /// regardless of the clock, or one that began after it.
    #[must_use]
    pub fn running_incarnation(&self) -> Option<usize> {
        // An imported backup may be of another cluster, so it counts only if there is no local one.
        let backup = self
            .backups
            .iter()
            .max_by_key(|one| (!one.is_secondary, one.order));
        let has_backup = |life| self.backups.iter().any(|one| one.life == life);
        let since = self.segments.last().filter(|(name, life)| {
            !has_backup(*life) && backup.is_none_or(|backup| backup.at <= name.until)
        });
        let since = since.map(|(_, life)| *life);
        since.or(backup.map(|backup| backup.life))
    }
}
