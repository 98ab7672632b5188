//! Turns a repository's backups into retention and restore candidates, with their incarnations.

use super::entry::{Entry, candidate_of};
use super::error::RepositoryError;
use super::names::snapshot_file;
use crate::directory::compared_pages::ComparedSnapshot;
use crate::directory::handle::{Locked, Repository};
use change_log::{Database, EdgeError, has_same_past};
use policy::incarnation::{Past, recorded_name, set_lives};
use policy::metadata::Record;
use policy::retention::rules::Candidate;
use std::cell::Cell;
use std::path::{Path, PathBuf};

impl Repository {
    /// Returns the backups among `entries`. Reads a few snapshot pages, calling `progress` as it
    /// goes.
    #[must_use]
    pub fn candidates(&self, entries: &[Entry], progress: &dyn Fn()) -> Vec<Candidate> {
        self.with_lives(
            entries.iter().filter_map(Entry::candidate).collect(),
            progress,
        )
    }

    /// Like [`candidates`](Self::candidates), but imported backups are ordered before the newest
    /// local one, whose cluster is then taken to be the running one and is protected as such.
    pub fn candidates_local_newest(
        &self,
        entries: &[Entry],
        progress: &dyn Fn(),
    ) -> Vec<Candidate> {
        let local = entries.iter().filter(|entry| !entry.is_secondary);
        let local = local
            .filter_map(Entry::candidate)
            .filter(|one| one.verified);
        let newest = local.map(|one| one.sequence).max();
        let candidates = entries.iter().filter_map(|entry| {
            let mut candidate = entry.candidate()?;
            if let Some(newest) = newest.filter(|_| entry.is_secondary) {
                candidate.sequence = candidate.sequence.min(newest.saturating_sub(1));
            }
            Some(candidate)
        });
        self.with_lives(candidates.collect(), progress)
    }

    fn with_lives(&self, mut candidates: Vec<Candidate>, progress: &dyn Fn()) -> Vec<Candidate> {
        set_lives(&mut candidates, &|one, other| {
            progress();
            let (one, other) = (self.snapshot_of(&one.name), self.snapshot_of(&other.name));
            compared(&one, &other, &|_| ())
        });
        candidates
    }

    fn snapshot_of(&self, name: &str) -> PathBuf {
        self.root().join(name).join(snapshot_file(name))
    }
}

impl Locked {
    /// Returns the incarnation name for a new backup, whose `snapshot` is not published yet.
    ///
    /// Disk corruption must not be mistaken for a new incarnation. `on_damage` receives the name
    /// and problem of each corrupt backup found.
    pub fn life_of(
        &self,
        new: &Record,
        (name, snapshot): (&str, &Path),
        progress: &dyn Fn(),
        on_damage: &dyn Fn(String, String),
    ) -> Result<Option<String>, RepositoryError> {
        let entries = self.entries()?;
        let mut others: Vec<_> = entries.iter().filter_map(Entry::candidate).collect();
        let candidate = candidate_of(name, new);
        let found = Cell::new(None);
        let life_among = |others: &[Candidate]| {
            recorded_name(&candidate, &new.node, others, &|_, other| {
                progress();
                compared(snapshot, &self.snapshot_of(&other.name), &|kept| {
                    let dir = self.root().join(&other.name);
                    if other.verified
                        && let Some(problem) = kept.damage(&dir, progress)
                    {
                        found.set(Some((other.name.clone(), problem)));
                    }
                })
            })
        };
        let mut life = life_among(&others);
        let mut damaged = Vec::new();
        while let Some((name, problem)) = found.take()
            && let Some(other) = others.iter_mut().find(|other| other.name == name)
        {
            // Compare with the preceding backup instead.
            other.verified = false;
            let recorded = other.recorded_life.as_ref().map(|life| life.first.clone());
            on_damage(name.clone(), problem.clone());
            damaged.push((name, problem, recorded));
            let without = life_among(&others);
            // Mark only backups of this incarnation. Another could be a lost cluster's last backup,
            // which retention would remove once marked.
            let of_life = damaged.iter().filter(|(_, _, life)| *life == without);
            for (name, problem, _) in of_life {
                self.set_damage(name, Some(problem.clone()))?;
                life.clone_from(&without);
            }
        }
        Ok(life)
    }
}

/// Compares two snapshots. Calls `in_doubt` with `other` if corruption could explain the result.
fn compared(one: &Path, other: &Path, in_doubt: &dyn Fn(&ComparedSnapshot)) -> Past {
    let Some((one, other)) = ComparedSnapshot::open(one).zip(ComparedSnapshot::open(other)) else {
        return Past::Unreadable;
    };
    let is_same = || -> Result<_, EdgeError> {
        has_same_past(&Database::open(&one)?, &Database::open(&other)?)
    };
    let past = match is_same() {
        Ok(Some(true)) => Past::Same,
        Ok(Some(false)) => Past::Different,
        Ok(None) => Past::Gone,
        Err(_) => Past::Unreadable,
    };
    if matches!(past, Past::Different | Past::Unreadable) {
        in_doubt(&other);
    }
    one.forget();
    other.forget();
    past
}
