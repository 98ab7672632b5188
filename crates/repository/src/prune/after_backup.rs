//! Applies retention and the disk budget after a backup run.

use super::limits::{PruneOutcome, plan};
use crate::change_log::ChangeLog;
use crate::directory::{
    LockedRepository, Repository, RepositoryError, StoredBackup, supports_reflinks,
};
use crate::recovery_window::BridgeVerifier;
use disk::progress::ProgressMonitor;
use policy::retention::disk_budget::DiskPressure;
use policy::retention::rules::{BackupRemoval, RetentionLimit};
use policy::retention::thinning::TieredBackups;
use policy::retention::tiers::RetentionConfig;

/// Measures how full the disk is. `has_next_file` tells whether the space for the next backup is
/// already allocated, to a file that it will replace.
pub fn disk_pressure(
    repository: &Repository,
    reserve_bytes: Option<u64>,
    has_next_file: bool,
) -> Result<DiskPressure, RepositoryError> {
    let (space, backup_bytes) = (
        repository.space()?,
        repository.newest_snapshot_bytes().unwrap_or_default(),
    );
    let free_bytes = space
        .free_bytes
        .saturating_sub(if has_next_file { 0 } else { backup_bytes });
    let log_bytes = ChangeLog::for_repository(repository).removable_bytes();
    Ok(space
        .budget(repository.root(), reserve_bytes, backup_bytes)
        .pressure(free_bytes, log_bytes))
}

/// Removes the backups of `origin` that are no longer retained, or moves them to tiered retention.
/// Continues after failures.
pub fn prune_after_backup(
    repository: &LockedRepository,
    keep: RetentionConfig,
    origin: &str,
    reserve_bytes: Option<u64>,
    monitor: &dyn ProgressMonitor,
) -> Result<PruneOutcome, RepositoryError> {
    if keep.policy == RetentionLimit::None {
        return Ok(PruneOutcome::default());
    }
    let progress = || {
        let _ = monitor.advance(0);
    };
    let candidates =
        || Ok::<_, RepositoryError>(repository.candidates(&repository.local_entries()?, &progress));
    let shares_pages = supports_reflinks(repository.root());
    // Measure first, because filesystems release space late.
    let mut pressure = disk_pressure(repository, reserve_bytes, !shares_pages)?;
    if shares_pages {
        // Such backups free too little to be worth a shorter window.
        pressure = pressure.min(DiskPressure::Full);
    }
    let mut tiers = keep.history.rules(keep.policy, shares_pages);
    if let Some(tiers) = &mut tiers
        && pressure > DiskPressure::None
        && !TieredBackups::new(&candidates()?, origin, tiers.explicit).has_space(pressure)
    {
        tiers.added = tiers.explicit;
    }
    let decision = plan(repository, keep.policy, Some(origin), tiers, &progress)?;
    // The change log needs free space for a snapshot when it falls behind.
    let has_room = repository.space()?.has_space_for(
        repository.newest_snapshot_bytes().unwrap_or_default(),
        reserve_bytes,
    );
    let mut pruner = Pruner {
        repository,
        // Another machine could be reading a file on a network filesystem.
        keeps_spare: has_room && !shares_pages && os::storage::is_local(repository.root()),
        outcome: PruneOutcome::default(),
    };
    for name in decision.promoted {
        progress();
        pruner.promote(name);
    }
    for removal in decision.removals {
        progress();
        pruner.remove(removal);
    }
    if let Some(tiers) = tiers.filter(|_| pressure > DiskPressure::None) {
        let (candidates, verifier) = (
            candidates()?,
            BridgeVerifier {
                repository,
                reserve_bytes,
                monitor,
            },
        );
        let removal = TieredBackups::new(&candidates, origin, tiers.explicit).select_for_budget(
            pressure,
            pruner.has_grown(),
            &|base, backup, length| verifier.is_bridged(base, backup, length),
        );
        // An interrupted verification must not cost the oldest backup.
        if let Some(removal) = removal
            && monitor.advance(0).is_continue()
        {
            pruner.remove(removal);
        }
    }
    Ok(pruner.outcome)
}

struct Pruner<'r> {
    repository: &'r LockedRepository,
    keeps_spare: bool,
    outcome: PruneOutcome,
}

impl Pruner<'_> {
    fn promote(&mut self, name: String) {
        match self.repository.promote_to_tiered(&name) {
            Ok(()) => self.outcome.promoted.push(name),
            Err(error) => self.outcome.failed.push(error.to_string()),
        }
    }

    fn remove(&mut self, removal: BackupRemoval) {
        let (repository, name) = (self.repository, &removal.name);
        // A corrupt snapshot may be on bad sectors.
        let is_intact = || {
            StoredBackup::read(&repository.root().join(name), name)
                .is_ok_and(|backup| backup.record.damage.is_none())
        };
        let result = if self.keeps_spare && repository.spare_bytes() == 0 && is_intact() {
            repository.recycle(name, |error| {
                self.outcome.spare_problem = Some(error.to_string())
            })
        } else {
            repository.remove(name)
        };
        self.outcome.record(result, removal);
    }

    fn has_grown(&self) -> bool {
        self.outcome.promoted.len()
            > self
                .outcome
                .removed
                .iter()
                .filter(|removal| removal.is_history)
                .count()
    }
}
