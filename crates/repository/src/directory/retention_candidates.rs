//! Turns a repository's backups into retention and restore candidates, with their incarnations.

use super::entry::{RepositoryEntry, candidate_from_metadata};
use super::error::RepositoryError;
use super::file_names::snapshot_file;
use crate::directory::repository::{LockedRepository, Repository};
use crate::directory::snapshot_read_tracker::ComparedSnapshot;
use change_log::{IngestError, SourceDatabase, is_same_incarnation};
use policy::incarnation::{HistoryComparison, assign_incarnations, incarnation_name};
use policy::metadata::BackupMetadata;
use policy::retention::rules::BackupCandidate;
use std::cell::Cell;
use std::path::{Path, PathBuf};

impl Repository {
    /// Returns the backups among `entries`. Reads a few snapshot pages, calling `progress` as it
    /// goes.
    #[must_use]
    pub fn candidates(
        &self,
        entries: &[RepositoryEntry],
        progress: &dyn Fn(),
    ) -> Vec<BackupCandidate> {
        let candidates = entries.iter().filter_map(RepositoryEntry::candidate);
        self.with_incarnations(candidates.collect(), progress)
    }

    /// Like [`candidates`](Self::candidates), but imported backups are ordered before the newest
    /// local one, whose cluster is then taken to be the running one and is protected as such.
    pub fn candidates_local_newest(
        &self,
        entries: &[RepositoryEntry],
        progress: &dyn Fn(),
    ) -> Vec<BackupCandidate> {
        let local = entries.iter().filter(|entry| !entry.is_secondary);
        let local = local
            .filter_map(RepositoryEntry::candidate)
            .filter(|first| first.verified);
        let newest = local.map(|first| first.sequence).max();
        let candidates = entries.iter().filter_map(|entry| {
            let mut candidate = entry.candidate()?;
            if let Some(newest) = newest.filter(|_| entry.is_secondary) {
                candidate.sequence = candidate.sequence.min(newest.saturating_sub(1));
            }
            Some(candidate)
        });
        self.with_incarnations(candidates.collect(), progress)
    }

    fn with_incarnations(
        &self,
        mut candidates: Vec<BackupCandidate>,
        progress: &dyn Fn(),
    ) -> Vec<BackupCandidate> {
        assign_incarnations(&mut candidates, &|first, other| {
            progress();
            let [first, other] = [first, other].map(|backup| self.snapshot_path(&backup.name));
            compare_snapshots(&first, &other, &|_| ())
        });
        candidates
    }

    fn snapshot_path(&self, name: &str) -> PathBuf {
        self.root().join(name).join(snapshot_file(name))
    }
}

impl LockedRepository {
    /// Returns the incarnation name for a new backup, whose `snapshot` is not published yet.
    ///
    /// Disk corruption must not be mistaken for a new incarnation. `on_damage` receives the name
    /// and problem of each corrupt backup found.
    pub fn determine_incarnation(
        &self,
        new: &BackupMetadata,
        (name, snapshot): (&str, &Path),
        progress: &dyn Fn(),
        on_damage: &dyn Fn(String, String),
    ) -> Result<Option<String>, RepositoryError> {
        let entries = self.entries()?;
        let mut others: Vec<_> = entries
            .iter()
            .filter_map(RepositoryEntry::candidate)
            .collect();
        let candidate = candidate_from_metadata(name, new);
        let corruption = Cell::new(None);
        let resolve = |others: &[BackupCandidate]| {
            incarnation_name(&candidate, &new.node, others, &|_, other| {
                progress();
                compare_snapshots(snapshot, &self.snapshot_path(&other.name), &|compared| {
                    let dir = self.root().join(&other.name);
                    if other.verified
                        && let Some(problem) = compared.find_corruption(&dir, progress)
                    {
                        corruption.set(Some((other.name.clone(), problem)));
                    }
                })
            })
        };
        let mut incarnation = resolve(&others);
        let mut damaged = Vec::new();
        while let Some((name, problem)) = corruption.take()
            && let Some(other) = others.iter_mut().find(|other| other.name == name)
        {
            // Compare with the preceding backup instead.
            other.verified = false;
            let recorded = other
                .recorded_incarnation
                .as_ref()
                .map(|incarnation| incarnation.first.clone());
            on_damage(name.clone(), problem.clone());
            damaged.push((name, problem, recorded));
            let fallback = resolve(&others);
            // Mark only backups of this incarnation. Another could be a lost cluster's last backup,
            // which retention would remove once marked.
            let related = damaged
                .iter()
                .filter(|(_, _, incarnation)| *incarnation == fallback);
            for (name, problem, _) in related {
                self.set_corruption(name, Some(problem.clone()))?;
                incarnation.clone_from(&fallback);
            }
        }
        Ok(incarnation)
    }
}

/// Compares two snapshots. Calls `on_suspect` with `other` if corruption could explain the result.
fn compare_snapshots(
    first: &Path,
    other: &Path,
    on_suspect: &dyn Fn(&ComparedSnapshot),
) -> HistoryComparison {
    let Some((first, other)) = ComparedSnapshot::open(first).zip(ComparedSnapshot::open(other))
    else {
        return HistoryComparison::Unreadable;
    };
    let is_same = || -> Result<_, IngestError> {
        is_same_incarnation(
            &SourceDatabase::open(&first)?,
            &SourceDatabase::open(&other)?,
        )
    };
    let comparison = match is_same() {
        Ok(Some(true)) => HistoryComparison::Same,
        Ok(Some(false)) => HistoryComparison::Different,
        Ok(None) => HistoryComparison::Gone,
        Err(_) => HistoryComparison::Unreadable,
    };
    if matches!(
        comparison,
        HistoryComparison::Different | HistoryComparison::Unreadable
    ) {
        on_suspect(&other);
    }
    first.evict_from_cache();
    other.evict_from_cache();
    comparison
}
