//! Removes the backups that exceed a retention limit, or that the user has selected.
//!
//! The newest incomplete backup is retained: it may be the only backup, and it shows what went
//! wrong.

use crate::directory::disk_usage::DiskUsageAccumulator;
use crate::directory::{LockedRepository, Repository, RepositoryEntry, RepositoryError};
use disk::progress::{NoopMonitor, ProgressMonitor};
use policy::metadata::BackupMetadata;
use policy::retention::rules::{
    self, BackupRemoval, ForgetClusterError, RetentionLimit, select_to_forget,
};
use policy::retention::tiers::{EffectiveTierRules, RetentionDecision, apply_tiers};

#[derive(Debug, Default)]
pub struct PruneOutcome {
    pub removed: Vec<BackupRemoval>,
    /// Names of the backups that were moved to tiered retention.
    pub promoted: Vec<String>,
    /// One error message for each backup that could not be removed or moved.
    pub failed: Vec<String>,
    /// Why a removed snapshot could not be kept as the spare file.
    pub spare_problem: Option<String>,
}

impl PruneOutcome {
    pub(super) fn record(&mut self, result: Result<bool, RepositoryError>, removal: BackupRemoval) {
        match result {
            Ok(true) => self.removed.push(removal),
            // The backup was held in the meantime.
            Ok(false) => {}
            Err(error) => self.failed.push(error.to_string()),
        }
    }
}

/// The backups that the user wants removed.
#[derive(Debug, Clone, Copy)]
pub enum ManualPruneRequest<'r> {
    /// Those that a policy does not retain.
    Policy(RetentionLimit),
    /// Those retained from the previous cluster that the named backup belongs to.
    Forget(&'r str),
}

/// The result of a [`ManualPruneRequest`].
#[derive(Debug)]
pub struct ManualPruneOutcome {
    pub removals: Vec<BackupRemoval>,
    /// Names of the remaining backups.
    pub kept: Vec<String>,
    /// One error message for each entry that could not be removed.
    pub problems: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum PruneError {
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error("{name}: {reason}")]
    NotForgotten {
        name: String,
        reason: ForgetClusterError,
    },
}

impl ManualPruneRequest<'_> {
    /// Locks the repository and removes the backups. With `dry_run`, only plans the removals.
    pub fn run(
        self,
        repository: &Repository,
        dry_run: bool,
    ) -> Result<ManualPruneOutcome, PruneError> {
        let mut problems = Vec::new();
        let removals: Vec<BackupRemoval> = if dry_run {
            self.planned_removals(repository)?
        } else {
            let locked = repository.lock()?;
            let swept = locked.sweep()?;
            // The user wants the space back, or the data gone.
            problems.extend(locked.remove_spare().err().map(|error| error.to_string()));
            let pruned = match self {
                ManualPruneRequest::Forget(_) => {
                    remove_all(&locked, self.planned_removals(repository)?, &|| ())
                }
                ManualPruneRequest::Policy(policy) => prune(&locked, policy, &NoopMonitor)?,
            };
            let stuck = swept
                .stuck
                .iter()
                .map(|(name, error)| format!("cannot remove {name}: {error}"));
            problems.extend(stuck.chain(pruned.failed));
            pruned.removed
        };
        let removed: Vec<_> = removals.iter().map(|removal| &removal.name).collect();
        let kept: Vec<_> = repository
            .entries()?
            .into_iter()
            .filter(|entry| entry.metadata().is_some() && !removed.contains(&&entry.name))
            .map(|entry| entry.name)
            .collect();
        Ok(ManualPruneOutcome {
            removals,
            kept,
            problems,
        })
    }

    fn planned_removals(self, repository: &Repository) -> Result<Vec<BackupRemoval>, PruneError> {
        match self {
            ManualPruneRequest::Forget(name) => {
                let candidates = repository.candidates_local_newest(&repository.entries()?, &|| ());
                select_to_forget(&candidates, name).map_err(|reason| PruneError::NotForgotten {
                    name: name.into(),
                    reason,
                })
            }
            ManualPruneRequest::Policy(policy) => {
                Ok(plan(repository, policy, None, None, &|| ())?.removals)
            }
        }
    }
}

/// Removes the backups of all origins that the policy does not retain, oldest first, continuing
/// after failures.
pub fn prune(
    repository: &LockedRepository,
    policy: RetentionLimit,
    monitor: &dyn ProgressMonitor,
) -> Result<PruneOutcome, RepositoryError> {
    if policy == RetentionLimit::None {
        return Ok(PruneOutcome::default());
    }
    // Reports progress only. Retention is short, so a request to stop does not interrupt it.
    let progress = || {
        let _ = monitor.advance(0);
    };
    let decision = plan(repository, policy, None, None, &progress)?;
    Ok(remove_all(repository, decision.removals, &progress))
}

/// Evaluates local backups on their own, so that imported ones never displace them. Imported
/// backups are evaluated together with the local ones, so that they expire too.
pub(super) fn plan(
    repository: &Repository,
    policy: RetentionLimit,
    origin: Option<&str>,
    tiers: Option<EffectiveTierRules>,
    progress: &dyn Fn(),
) -> Result<RetentionDecision, RepositoryError> {
    let all = repository.entries()?;
    let (imported, local): (Vec<_>, Vec<_>) =
        all.iter().cloned().partition(|entry| entry.is_secondary);
    let mut decision = plan_among(repository, &local, policy, origin, tiers, progress)?;
    if !imported.is_empty() {
        let is_imported = |name: &String| imported.iter().any(|entry| entry.name == *name);
        let mut with_imported = plan_among(repository, &all, policy, origin, tiers, progress)?;
        with_imported.removals.retain(|one| is_imported(&one.name));
        with_imported.promoted.retain(is_imported);
        decision.removals.extend(with_imported.removals);
        decision.promoted.extend(with_imported.promoted);
    }
    Ok(decision)
}

fn plan_among(
    repository: &Repository,
    entries: &[RepositoryEntry],
    policy: RetentionLimit,
    origin: Option<&str>,
    tiers: Option<EffectiveTierRules>,
    progress: &dyn Fn(),
) -> Result<RetentionDecision, RepositoryError> {
    let candidates = repository.candidates(entries, progress);
    let mut together = SpaceAccumulator::default();
    let removals = rules::select_removals(&candidates, policy, origin, |names| {
        together.used_by(repository, entries, names, progress)
    });
    if let Some((origin, rules)) = origin.zip(tiers) {
        return Ok(apply_tiers(&candidates, removals, origin, rules));
    }
    Ok(RetentionDecision {
        removals,
        promoted: Vec::new(),
    })
}

/// Removes older backups with the same origin and kind of flaw as `newest`. Retention never counts
/// them, so they would fill the disk for as long as the member has the problem.
pub fn prune_flawed(
    repository: &LockedRepository,
    newest: &BackupMetadata,
) -> Result<PruneOutcome, RepositoryError> {
    let is_incomplete = newest.incomplete.is_some();
    let (older_retained, reason) = if is_incomplete {
        (0, "only the most recent incomplete backup is retained")
    } else {
        (
            1,
            "only the two most recent unrestorable backups are retained",
        )
    };
    let mut older = repository.local_entries()?;
    older.retain(|entry| {
        entry.metadata().is_some_and(|record| {
            record.source_defect().is_some()
                && record.incomplete.is_some() == is_incomplete
                && record.origin == newest.origin
                && record.sequence < newest.sequence
        })
    });
    older.sort_by_key(|entry| std::cmp::Reverse(entry.metadata().map(|record| record.sequence)));
    let removable = older.into_iter().filter(|entry| !entry.held);
    let removals = removable.skip(older_retained).map(|entry| BackupRemoval {
        name: entry.name,
        reason: reason.into(),
        disk_bytes: entry.disk_bytes,
        is_history: false,
    });
    Ok(remove_all(repository, removals.collect(), &|| ()))
}

/// Removes the given backups, continuing after failures.
fn remove_all(
    repository: &LockedRepository,
    removals: Vec<BackupRemoval>,
    progress: &dyn Fn(),
) -> PruneOutcome {
    let mut pruned = PruneOutcome::default();
    for removal in removals {
        progress();
        pruned.record(repository.remove(&removal.name), removal);
    }
    pruned
}

/// Computes the disk usage of a growing list of backups, reading only those that were added.
#[derive(Default)]
struct SpaceAccumulator {
    names: Vec<String>,
    space: DiskUsageAccumulator,
}

impl SpaceAccumulator {
    fn used_by(
        &mut self,
        repository: &Repository,
        entries: &[RepositoryEntry],
        names: &[&str],
        progress: &dyn Fn(),
    ) -> u64 {
        if !self.names.iter().eq(names.iter().take(self.names.len())) {
            *self = SpaceAccumulator::default();
        }
        for name in names.iter().skip(self.names.len()) {
            if let Some(entry) = entries.iter().find(|entry| entry.name == **name) {
                self.space.add(repository, entry, progress);
            }
            self.names.push((*name).to_string());
        }
        self.space.bytes()
    }
}
