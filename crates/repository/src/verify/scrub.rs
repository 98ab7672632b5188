//! Rereads retained backups to detect and repair disk corruption.
//!
//! A corrupt block is rewritten from another backup that has the same block. If none has it, the
//! backup is marked as corrupt: retention ignores it, and new backups do not share its pages. A
//! later backup may make a repair possible.
//!
//! Reads are rate-limited, because Pods have no field for the I/O class and a process can set it
//! only with `unsafe`.

use crate::directory::block_hashes::{self, BLOCK_BYTES, BlockHashes};
use crate::directory::{Repository, RepositoryError, StoredBackup};
use crate::verify::snapshot::verify_additional_files;
use disk::direct_read::UncachedFile;
use disk::progress::{ProgressMonitor, RateLimitingMonitor, SharedMonitor};
use disk::regular_file::read_small;
use disk::{DiskHangError, DiskWatchdog, durable_file};
use etcd_file::ReadAt;
use jiff::Timestamp;
use policy::scrub::{ScrubCandidate, ScrubPlan, plan_scrub};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::OpenOptions;
use std::io;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Records when each backup was last scrubbed. Losing it only causes earlier scrubs.
const TIMES_FILE: &str = ".scrub.json";
const MAX_TIMES_BYTES: u64 = 1 << 20;
/// Low enough not to affect etcd.
const BYTES_PER_S: u64 = 16 << 20;
/// A backup with this many corrupt blocks is not repaired.
const MAX_CORRUPT_BLOCKS: usize = 4096;
/// Backup runs wait for a repair, and a failing disk takes seconds per bad block. Blocks that
/// remain are repaired on another day.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScrubResult {
    Intact,
    /// All corrupt blocks were rewritten.
    Repaired {
        blocks: usize,
        /// The backups that supplied the blocks.
        from: Vec<String>,
    },
    /// The backup could not be repaired and is marked as corrupt.
    Damaged {
        problem: String,
    },
}

#[derive(Debug, thiserror::Error)]
pub enum ScrubError {
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error(transparent)]
    DiskHang(#[from] DiskHangError),
    #[error("stopped")]
    Stopped,
    #[error("the backup was removed")]
    Removed,
}

/// Scrubs the backups of a repository.
#[derive(Clone)]
pub struct Scrubber {
    pub repository: Repository,
    /// A separate handle: a bad sector can be slow, and backup runs must not mistake that for a
    /// hung disk.
    pub disk: DiskWatchdog,
    pub monitor: SharedMonitor,
    /// An optional limit below the default read rate.
    pub max_bytes_per_s: Option<u64>,
}

impl Scrubber {
    /// Returns the backups that are due for a scrub.
    pub async fn due(&self, now: Timestamp) -> Result<ScrubPlan, ScrubError> {
        let repository = self.repository.clone();
        let list = move || {
            let backups = scrubbable_backups(&repository)?;
            Ok(plan_scrub(&backups, &read_scrub_times(&repository), now))
        };
        self.disk.run("reading the backup directory", list).await?
    }

    /// Reads a backup at a limited rate and returns any corruption. An unreadable file counts as
    /// corruption, not as an error.
    pub async fn read(&self, name: &str) -> Result<Option<BackupCorruption>, ScrubError> {
        let rate = self.max_bytes_per_s.unwrap_or(BYTES_PER_S).min(BYTES_PER_S);
        let throttled: SharedMonitor =
            Arc::new(RateLimitingMonitor::new(self.monitor.clone(), Some(rate)));
        let (dir, name) = (self.repository.root().join(name), name.to_string());
        let read = move |monitor: &SharedMonitor| match StoredBackup::read(&dir, &name) {
            Ok(backup) => find_corruption(&backup, &**monitor),
            // The backup was removed, or is already listed as unreadable.
            Err(_) => Err(ScrubError::Removed),
        };
        self.disk
            .run_with_progress("scrubbing a backup", &throttled, read)
            .await?
    }

    /// Repairs or marks a backup and records the scrub. No backup run may use the repository
    /// meanwhile.
    pub async fn repair_or_mark(
        &self,
        name: &str,
        damage: Option<BackupCorruption>,
        now: Timestamp,
    ) -> Result<ScrubResult, ScrubError> {
        let (repository, name) = (self.repository.clone(), name.to_string());
        let resolve = move |monitor: &SharedMonitor| {
            let result = match damage {
                Some(damage) => repair(&repository, &name, damage, &**monitor)?,
                None => unmark(&repository, &name)?,
            };
            record_scrub_time(&repository, name, now)?;
            Ok(result)
        };
        self.disk
            .run_with_progress("repairing a backup", &self.monitor, resolve)
            .await?
    }

    /// Records a scrub that failed because the disk hung, so that other backups get their turn.
    pub async fn postpone(&self, name: &str, now: Timestamp) -> Result<(), ScrubError> {
        let (repository, name) = (self.repository.clone(), name.to_string());
        // `self.disk` is still blocked on the bad sector.
        DiskWatchdog::default()
            .run("postponing a scrub", move || {
                record_scrub_time(&repository, name, now)
            })
            .await?
    }
}

/// The corruption that a scrub found in a backup.
#[derive(Debug, Clone)]
pub struct BackupCorruption {
    /// Corrupt byte ranges of the snapshot.
    ranges: Vec<Range<u64>>,
    /// A problem with any other file.
    other: Option<String>,
}

/// Lists the backups with block hashes, newest first, including those marked as corrupt.
fn scrubbable_backups(repository: &Repository) -> Result<Vec<ScrubCandidate>, RepositoryError> {
    let entries = repository.entries()?.into_iter();
    let kept = entries.filter_map(|entry| {
        let record = entry.metadata()?;
        let has_hashes = record.sha256.contains_key(block_hashes::FILE);
        has_hashes.then(|| ScrubCandidate {
            name: entry.name.clone(),
            finished_at: record.finished_at,
            is_damaged: record.damage.is_some(),
        })
    });
    Ok(kept.collect())
}

fn read_scrub_times(repository: &Repository) -> BTreeMap<String, Timestamp> {
    let json = read_small(&repository.root().join(TIMES_FILE), MAX_TIMES_BYTES);
    serde_json::from_slice(&json.unwrap_or_default()).unwrap_or_default()
}

fn record_scrub_time(
    repository: &Repository,
    name: String,
    now: Timestamp,
) -> Result<(), ScrubError> {
    let mut times = read_scrub_times(repository);
    times.insert(name, now);
    let names: BTreeSet<_> = scrubbable_backups(repository)?
        .into_iter()
        .map(|backup| backup.name)
        .collect();
    times.retain(|name, _| names.contains(name));
    let path = repository.root().join(TIMES_FILE);
    let json = serde_json::to_vec(&times).map_err(io::Error::other);
    json.and_then(|json| durable_file::replace(&path, &json))
        .map_err(RepositoryError::io("write", &path))?;
    Ok(())
}

fn find_corruption(
    backup: &StoredBackup,
    monitor: &dyn ProgressMonitor,
) -> Result<Option<BackupCorruption>, ScrubError> {
    let other = |problem: String| {
        Ok(Some(BackupCorruption {
            ranges: Vec::new(),
            other: Some(problem),
        }))
    };
    let hashes = match backup.block_hashes() {
        Ok(hashes) => hashes,
        Err(problem) => return other(problem.0),
    };
    let file = match UncachedFile::open(&backup.snapshot()) {
        Ok(file) => file,
        Err(error) => return other(error.to_string()),
    };
    let mut end = None;
    let ranges =
        block_hashes::find_corrupt_blocks(&file, &hashes, MAX_CORRUPT_BLOCKS, &mut |bytes| {
            if monitor.advance(bytes).is_break() {
                end = Some(ScrubError::Stopped);
            } else if is_removed(backup) {
                // An open file keeps its space allocated, and a backup run may be waiting for that
                // space.
                end = Some(ScrubError::Removed);
            }
            match end {
                Some(_) => ControlFlow::Break(()),
                None => ControlFlow::Continue(()),
            }
        });
    if let Some(end) = end {
        return Err(end);
    }
    let damage = BackupCorruption {
        ranges: ranges.unwrap_or_default(),
        other: verify_additional_files(backup).err().map(|error| error.0),
    };
    if is_removed(backup) {
        return Err(ScrubError::Removed);
    }
    Ok((!damage.ranges.is_empty() || damage.other.is_some()).then_some(damage))
}

fn is_removed(backup: &StoredBackup) -> bool {
    backup.snapshot().symlink_metadata().is_err()
}

/// Rewrites corrupt blocks from other backups, and marks the backup if corruption remains.
fn repair(
    repository: &Repository,
    name: &str,
    damage: BackupCorruption,
    monitor: &dyn ProgressMonitor,
) -> Result<ScrubResult, ScrubError> {
    let locked = repository.lock()?;
    let Ok(backup) = StoredBackup::read(&repository.root().join(name), name) else {
        return Err(ScrubError::Removed);
    };
    let deadline = Instant::now() + REPAIR_TIMEOUT;
    let mut is_stopped = false;
    let mut may_continue = || {
        is_stopped |= monitor.advance(0).is_break();
        !is_stopped && Instant::now() < deadline
    };
    let mut ranges = damage.ranges;
    // Check again: the error may have been transient, or caused by a removal that was undone.
    let other = damage
        .other
        .and_then(|_| verify_additional_files(&backup).err().map(|error| error.0));
    if let (Ok(hashes), Ok(file)) = (
        backup.block_hashes(),
        UncachedFile::open(&backup.snapshot()),
    ) && let Ok(hashes) = BlockHashes::parse(&hashes)
    {
        ranges.retain(|range| {
            !may_continue() || !is_block_intact(&file, range, &hashes, &mut Vec::new())
        });
    }
    let blocks = ranges.len();
    if blocks == 0 && other.is_none() {
        locked.set_corruption(name, None)?;
        return Ok(ScrubResult::Intact);
    }
    let mut from = Vec::new();
    if blocks < MAX_CORRUPT_BLOCKS
        && let Ok(hashes) = backup.block_hashes()
        && let Ok(hashes) = BlockHashes::parse(&hashes)
    {
        for other in scrubbable_backups(repository)? {
            let before = ranges.len();
            if before == 0 || other.name == name {
                continue;
            }
            let dir = repository.root().join(&other.name);
            if let Ok(source) = StoredBackup::read(&dir, &other.name) {
                copy_blocks(&source, &backup, &hashes, &mut ranges, &mut may_continue);
            }
            if ranges.len() < before {
                from.push(other.name);
            }
        }
    }
    if is_stopped {
        return Err(ScrubError::Stopped);
    }
    if ranges.is_empty() && other.is_none() {
        locked.set_corruption(name, None)?;
        return Ok(ScrubResult::Repaired { blocks, from });
    }
    let mut problems: Vec<_> = other.into_iter().collect();
    if let Some(first) = ranges.first() {
        let (first, total) = (block_hashes::describe_mismatch(first), ranges.len());
        problems.push(format!("{first} (total corrupt blocks: {total})"));
    }
    let problem = problems.join("; ");
    locked.set_corruption(name, Some(problem.clone()))?;
    Ok(ScrubResult::Damaged { problem })
}

/// Rewrites the corrupt blocks that backup `other` also has, and removes from `ranges` those that
/// then read back intact.
fn copy_blocks(
    other: &StoredBackup,
    backup: &StoredBackup,
    hashes: &BlockHashes<'_>,
    ranges: &mut Vec<Range<u64>>,
    may_continue: &mut dyn FnMut() -> bool,
) -> Option<()> {
    let other_hashes = other.block_hashes().ok()?;
    let other_hashes = BlockHashes::parse(&other_hashes).ok()?;
    let open = |backup: &StoredBackup| UncachedFile::open(&backup.snapshot()).ok();
    let (source, written) = (open(other)?, open(backup)?);
    let file = OpenOptions::new().write(true).open(backup.snapshot());
    let file = file.ok()?;
    ranges.retain(|range| {
        let index = range.start / BLOCK_BYTES as u64;
        let expected = hashes.block_hash(index);
        if !may_continue() || expected.is_none() || other_hashes.block_hash(index) != expected {
            return true;
        }
        let mut block = Vec::new();
        let is_repaired = is_block_intact(&source, range, hashes, &mut block)
            && durable_file::write_at(&file, &block, range.start).is_ok()
            && durable_file::sync(&file).is_ok()
            && is_block_intact(&written, range, hashes, &mut block);
        !is_repaired
    });
    Some(())
}

/// Reads a block from the disk into `block` and returns whether its hash matches.
fn is_block_intact(
    file: &UncachedFile,
    range: &Range<u64>,
    hashes: &BlockHashes<'_>,
    block: &mut Vec<u8>,
) -> bool {
    block.resize((range.end - range.start) as usize, 0);
    let expected = hashes.block_hash(range.start / BLOCK_BYTES as u64);
    let read = file.read_exact_at(block, range.start);
    read.is_ok() && Some(*blake3::hash(block).as_bytes()) == expected
}

/// Clears the corruption mark of a backup that was found intact.
fn unmark(repository: &Repository, name: &str) -> Result<ScrubResult, ScrubError> {
    let backup = StoredBackup::read(&repository.root().join(name), name);
    if backup.is_ok_and(|backup| backup.record.damage.is_some()) {
        repository.lock()?.set_corruption(name, None)?;
    }
    Ok(ScrubResult::Intact)
}
