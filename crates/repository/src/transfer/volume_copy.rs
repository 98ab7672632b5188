//! Copies a node's verified backups to a volume, which is a repository of its own, without
//! contacting etcd.
//!
//! Backup servers write only to the node's disk. If they wrote to the volume directly, an
//! unavailable, full or slow volume would stop all backups.

use crate::directory::{
    LockedRepository, Repository, RepositoryEntry, RepositoryError, describe_imported,
};
use crate::prune::prune;
use crate::transfer::{TransferError, copy_from_repository};
use crate::verify::report::VerifyReport;
use crate::verify::snapshot::{VerifyLevel, VerifyOptions, verify};
use disk::progress::ProgressMonitor;
use policy::retention::rules::RetentionLimit;
use policy::retention::volume_copies::{VolumeCopyCandidate, removals_for_copy, select_to_copy};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use text::display::mib;

/// Space needed beyond a backup's files, for directories and the filesystem journal.
const MARGIN_BYTES: u64 = 4 << 20;

/// How long to wait for the space of removed copies to become free.
const FREE_SPACE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub struct VolumeCopyOutcome {
    /// Names of the new copies, oldest first.
    pub copied: Vec<String>,
    /// The name of each copy that was removed from the volume, and the reason.
    pub removed: Vec<(String, String)>,
    pub warnings: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum VolumeCopyError {
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error("cannot copy backup {name} to the volume: {source}")]
    Copy { name: String, source: TransferError },
    #[error("backup {name} is corrupt on the node's disk and was not copied: {problem}")]
    DamagedOnNode { name: String, problem: String },
    #[error("the copy of backup {name} on the volume is corrupt and was removed: {problem}")]
    Damaged { name: String, problem: String },
    #[error(
        "not enough space on volume {path}: {} free, but backup {name} needs {}; use a \
         larger volume or retain fewer backups",
        mib(*.free_bytes),
        mib(*.needed_bytes)
    )]
    TooSmall {
        path: PathBuf,
        name: String,
        free_bytes: u64,
        needed_bytes: u64,
    },
}

/// Copies the verified backups that are newer than the volume's newest one, oldest first, verifies
/// each copy, and applies retention.
///
/// A copy keeps its name and metadata. Its sequence number changes only if the node's repository
/// was recreated, so that it still sorts after the older copies.
///
/// A backup that cannot be copied does not block newer ones; the last such error is returned.
pub fn copy_new_backups(
    from: &Repository,
    volume: &Path,
    policy: RetentionLimit,
    monitor: &dyn ProgressMonitor,
) -> Result<VolumeCopyOutcome, VolumeCopyError> {
    let locked = Arc::new(Repository::create(volume)?.lock()?);
    let mut outcome = VolumeCopyOutcome::default();
    for (name, error) in locked.sweep()?.stuck {
        outcome
            .warnings
            .push(format!("cannot remove {name}: {error}"));
    }
    let mut problem = None;
    let (mut backups, copies) = (from.entries()?, locked.entries()?);
    let imported = describe_imported(&backups);
    backups.retain(|entry| !entry.is_imported());
    for backup in select_to_copy(&listed(&backups), &listed(&copies)) {
        if monitor.advance(0).is_break() {
            break;
        }
        let copied = free_space_for(&locked, backup, &mut outcome)
            .and_then(|()| copy(from, &locked, backup.name, monitor));
        match copied {
            Ok(true) => outcome.copied.push(backup.name.into()),
            Ok(false) => continue,
            Err(error) => {
                // Report the most recent error, which is the one to fix.
                problem = Some(error);
                continue;
            }
        }
        // Prune after each copy, so that the volume never holds more than one extra backup.
        let pruned = prune(&locked, policy, monitor)?;
        let removed = pruned.removed.into_iter();
        outcome
            .removed
            .extend(removed.map(|removal| (removal.name, removal.reason)));
        outcome.warnings.extend(pruned.failed);
    }
    // Warn only when something was copied, not on every idle pass.
    if let Some(imported) = imported.filter(|_| !outcome.copied.is_empty()) {
        outcome.warnings.push(format!(
            "skipped backups that were not taken by this node: {imported}"
        ));
    }
    problem.map_or(Ok(outcome), Err)
}

fn listed(entries: &[RepositoryEntry]) -> Vec<VolumeCopyCandidate<'_>> {
    let listed = entries.iter().filter_map(|entry| {
        let (name, record) = (&entry.name, entry.metadata()?);
        Some(VolumeCopyCandidate { name, record })
    });
    listed.collect()
}

fn free_space_for(
    volume: &LockedRepository,
    backup: VolumeCopyCandidate<'_>,
    outcome: &mut VolumeCopyOutcome,
) -> Result<(), VolumeCopyError> {
    let needed_bytes = backup.record.written_bytes.saturating_add(MARGIN_BYTES);
    let space = || volume.space().map(|space| space.free_bytes);
    let mut free_bytes = space()?;
    if free_bytes >= needed_bytes {
        return Ok(());
    }
    let copies = volume.entries()?;
    let copies = volume.candidates(&copies, &|| ());
    for removal in removals_for_copy(&copies, needed_bytes, free_bytes) {
        if volume.remove(&removal.name)? {
            outcome.removed.push((removal.name, removal.reason));
        }
    }
    // Filesystems free space lazily, and a reader may still have a removed copy open.
    let deadline = Instant::now() + FREE_SPACE_TIMEOUT;
    free_bytes = space()?;
    while free_bytes < needed_bytes && !outcome.removed.is_empty() && Instant::now() < deadline {
        std::thread::sleep(POLL_INTERVAL);
        free_bytes = space()?;
    }
    if free_bytes >= needed_bytes {
        return Ok(());
    }
    Err(VolumeCopyError::TooSmall {
        path: volume.root().into(),
        name: backup.name.into(),
        free_bytes,
        needed_bytes,
    })
}

/// Returns `false`, without copying, if the backup has moved to tiered retention in the meantime.
fn copy(
    from: &Repository,
    volume: &Arc<LockedRepository>,
    name: &str,
    monitor: &dyn ProgressMonitor,
) -> Result<bool, VolumeCopyError> {
    let failed = |source: TransferError| VolumeCopyError::Copy {
        name: name.into(),
        source,
    };
    let newest = volume
        .entries()?
        .iter()
        .filter_map(|entry| Some(entry.metadata()?.sequence))
        .max()
        .unwrap_or_default();
    let staging = volume.begin_named(name)?;
    let mut incoming = copy_from_repository(from, staging, monitor).map_err(failed)?;
    if incoming.record.history_of.is_some() {
        return Ok(false);
    }
    if incoming.record.sequence <= newest {
        incoming
            .set_sequence(newest.saturating_add(1))
            .map_err(failed)?;
    }
    let (_, report) = incoming.verify_and_publish(monitor).map_err(failed)?;
    if report.ok {
        return Ok(true);
    }
    // Check the original to find out which of the two disks is at fault.
    let options = VerifyOptions {
        level: VerifyLevel::Trailer,
        trailer_optional: false,
    };
    let original = verify(&from.root().join(name), &options, monitor);
    let name = name.to_string();
    Err(match original {
        Ok(original) if !original.ok => VolumeCopyError::DamagedOnNode {
            name,
            problem: first_problem(&original),
        },
        _ => VolumeCopyError::Damaged {
            name,
            problem: first_problem(&report),
        },
    })
}

fn first_problem(report: &VerifyReport) -> String {
    let mut checks = report.checks.iter();
    let bad = checks.find(|check| check.ok == Some(false));
    bad.map_or_else(String::new, |check| check.detail.clone())
}
