//! Copies the proven backups of a node's repository to a volume, which is a repository of its own. etcd is not asked again.
//!
//! The backup servers go on with the disks of the nodes. If they wrote to the volume themselves, one that is away, full or slow would stop
//! all backups.

use crate::directory::{Entry, Locked, Repository, RepositoryError, Space, describe_imported};
use crate::prune::prune;
use crate::transfer::{TransferError, take_from};
use crate::verify::report::Report;
use crate::verify::snapshot::{Level, Options, verify};
use disk::progress::Monitor;
use policy::retention::rules::Policy;
use policy::retention::tiers::Keep;
use policy::retention::volume_copies::{Listed, removals_for_copy, to_copy};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use text::size::mib;

/// What a volume needs beyond the files of a backup: directories, and the journal of its filesystem.
const MARGIN_BYTES: u64 = 4 << 20;

/// How long to wait for the space of removed copies.
const FREED_WITHIN: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// What was done.
#[derive(Debug, Default)]
pub struct Copied {
    /// The names of the new copies, oldest first.
    pub copied: Vec<String>,
    /// What was removed on the volume, with the reason.
    pub removed: Vec<(String, String)>,
    /// What was left undone, and why.
    pub warnings: Vec<String>,
}

/// Why a backup is not on the volume.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum VolumeError {
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error("cannot copy backup {name} to the volume: {source}")]
    Copy { name: String, source: TransferError },
    #[error("backup {name} is corrupt on the node's disk and was not copied: {problem}")]
    DamagedOnNode { name: String, problem: String },
    #[error("the copy of backup {name} on the volume is corrupt and was removed: {problem}")]
    Damaged { name: String, problem: String },
    #[error(
        "not enough space on volume {place}: {} free, but backup {name} needs {}; use a \
         larger volume or retain fewer backups",
        mib(*.free_bytes),
        mib(*.needed_bytes)
    )]
    TooSmall {
        place: PathBuf,
        name: String,
        free_bytes: u64,
        needed_bytes: u64,
    },
}

/// Copies the proven backups that came after the newest one that is on the volume, oldest first, verifies each copy, and then applies
/// retention.
///
/// A copy keeps its name and record. Only if the node's repository was begun anew, its position in the order is changed, so that it is
/// newer than the older copies.
///
/// # Errors
/// Why a backup was not copied. A backup that cannot be copied, for example because the disk of the node has lost a part of it, does not stop
/// the newer ones.
pub fn copy_new(
    from: &Repository,
    volume: &Path,
    policy: Policy,
    monitor: &dyn Monitor,
) -> Result<Copied, VolumeError> {
    let locked = Arc::new(Repository::create(volume)?.lock()?);
    let mut done = Copied::default();
    for (name, error) in locked.sweep()?.stuck {
        done.warnings.push(format!("cannot remove {name}: {error}"));
    }
    let mut problem = None;
    let (mut backups, copies) = (from.entries()?, locked.entries()?);
    let imported = describe_imported(&backups);
    backups.retain(|entry| !entry.is_imported());
    for backup in to_copy(&listed(&backups), &listed(&copies)) {
        if monitor.advance(0).is_break() {
            break;
        }
        let copied = make_room(&locked, backup, &mut done)
            .and_then(|()| copy(from, &locked, backup.name, monitor));
        match copied {
            Ok(true) => done.copied.push(backup.name.into()),
            Ok(false) => continue,
            Err(error) => {
                // The newest problem is the one to mend.
                problem = Some(error);
                continue;
            }
        }
        // Otherwise the volume would have to hold one more than the policy for each new copy.
        let pruned = prune(&locked, Keep::newest(policy), None, monitor)?;
        let removed = pruned.removed.into_iter();
        done.removed
            .extend(removed.map(|removal| (removal.name, removal.reason)));
        done.warnings.extend(pruned.failed);
    }
    // Reported with each new copy, and not each time that nothing is new.
    if let Some(imported) = imported.filter(|_| !done.copied.is_empty()) {
        done.warnings.push(format!(
            "skipped backups that were not taken by this node: {imported}"
        ));
    }
    match problem {
        Some(problem) => Err(problem),
        None => Ok(done),
    }
}

fn listed<'l>(entries: &'l [Entry]) -> Vec<Listed<'l>> {
    let entries = entries.iter();
    let listed = |entry: &'l Entry| {
        Some(Listed {
            name: &entry.name,
            record: entry.record()?,
        })
    };
    entries.filter_map(listed).collect()
}

fn make_room(volume: &Locked, backup: Listed<'_>, done: &mut Copied) -> Result<(), VolumeError> {
    let needed_bytes = backup.record.written_bytes.saturating_add(MARGIN_BYTES);
    let space = || Space::at(volume.root()).map(|space| space.free_bytes);
    let mut free_bytes = space()?;
    if free_bytes >= needed_bytes {
        return Ok(());
    }
    let copies = volume.entries()?;
    let copies = volume.candidates(&copies, &|| ());
    for removal in removals_for_copy(&copies, needed_bytes, free_bytes) {
        if volume.remove(&removal.name)? {
            done.removed.push((removal.name, removal.reason));
        }
    }
    // Filesystems free space late, and a copy may just be read again.
    let deadline = Instant::now() + FREED_WITHIN;
    free_bytes = space()?;
    while free_bytes < needed_bytes && !done.removed.is_empty() && Instant::now() < deadline {
        std::thread::sleep(LOOK_EVERY);
        free_bytes = space()?;
    }
    if free_bytes >= needed_bytes {
        return Ok(());
    }
    Err(VolumeError::TooSmall {
        place: volume.root().into(),
        name: backup.name.into(),
        free_bytes,
        needed_bytes,
    })
}

/// Whether it was copied. One that has become history meanwhile is not.
fn copy(
    from: &Repository,
    volume: &Arc<Locked>,
    name: &str,
    monitor: &dyn Monitor,
) -> Result<bool, VolumeError> {
    let failed = |source: TransferError| VolumeError::Copy {
        name: name.into(),
        source,
    };
    let newest = volume
        .entries()?
        .iter()
        .filter_map(|entry| Some(entry.record()?.sequence))
        .max()
        .unwrap_or_default();
    let staging = volume.begin_copy(name)?;
    let mut arrived = take_from(from, staging, monitor).map_err(failed)?;
    if arrived.record.history_of.is_some() {
        return Ok(false);
    }
    if arrived.record.sequence <= newest {
        arrived
            .set_sequence(newest.saturating_add(1))
            .map_err(failed)?;
    }
    let (_, report) = arrived.prove(monitor).map_err(failed)?;
    if report.ok {
        return Ok(true);
    }
    // Either disk can be the bad one.
    let of_bytes = Options {
        level: Level::Trailer,
        trailer_optional: false,
    };
    let original = verify(&from.root().join(name), &of_bytes, monitor);
    let name = name.to_string();
    Err(match original {
        Ok(original) if !original.ok => VolumeError::DamagedOnNode {
            name,
            problem: first_problem(&original),
        },
        _ => VolumeError::Damaged {
            name,
            problem: first_problem(&report),
        },
    })
}

fn first_problem(report: &Report) -> String {
    let mut checks = report.checks.iter();
    let bad = checks.find(|check| check.ok == Some(false));
    bad.map_or_else(String::new, |check| check.detail.clone())
}
