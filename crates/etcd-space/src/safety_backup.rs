//! Takes a backup before anything is removed from etcd, and measures the live data in it.

use super::error::{Result, SpaceError};
use super::wait::inspect_when_ready;
use crate::error::{bail, problem};
use crate::plan::{
    ClusterSpace, LiveDataSize, ReclaimLimits, ReclaimProgress, ReclaimRefusal, refusals,
};
use crate::target::SpaceTarget;
use backup::{BackupRunError, BackupRunner};
use disk::{DiskWatchdog, run_without_runtime};
use etcd_client::MemberClient;
use jiff::Timestamp;
use policy::failure_reason::FailureReason;
use policy::metadata::{BackupMetadata, Level};
use policy::retention::rules::RetentionLimit;
use policy::retention::tiers::RetentionConfig;
use recovery::Console;
use repository::directory::{LockedRepository, Repository, RepositoryError};
use state_view::StateView;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Time to wait for a running backup to finish.
const RUNNING_BACKUP_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Advice for when no backup can be taken.
const NO_BACKUP_ADVICE: &str = "If the problem is the backup disk, free up space on it or use --backup-dir \
    to back up to a different disk";
/// Long enough to read a backup of the largest etcd database.
const READ_TIMEOUT: Duration = Duration::from_secs(300);
const FIND_BACKUP_ACTIVITY: &str = "looking for the most recent backup";

/// Returns the directory and metadata of the newest verified backup of any cluster.
fn find_newest_verified(backups: &Path) -> Option<(PathBuf, BackupMetadata)> {
    let repository = Repository::open(backups).ok()?;
    let entries = repository.local_entries().ok()?;
    entries.iter().find_map(|entry| {
        let record = entry.metadata()?;
        let is_proven = record.verified.contains(&Level::Content);
        is_proven.then(|| (backups.join(&entry.name), record.clone()))
    })
}

fn is_same_cluster(record: &BackupMetadata, facts: &ClusterSpace) -> bool {
    record.member.cluster_id == format!("{:x}", facts.cluster_id)
}

/// Returns the directory and metadata of the newest verified backup. Returns `None` if it belongs
/// to another cluster or the disk hangs.
#[must_use]
pub fn newest_cluster_backup(
    place: &SpaceTarget,
    facts: &ClusterSpace,
) -> Option<(PathBuf, BackupMetadata)> {
    let backups = place.backup_path.clone();
    let found = run_without_runtime(FIND_BACKUP_ACTIVITY, move || find_newest_verified(&backups));
    found
        .ok()?
        .filter(|(_, record)| is_same_cluster(record, facts))
}

/// Measures the live data if the newest verified backup is up to date.
pub(super) async fn current_live_data(
    place: &SpaceTarget,
    disk: &DiskWatchdog,
    facts: &ClusterSpace,
    console: &dyn Console,
) -> Option<LiveDataSize> {
    let backups = place.backup_path.clone();
    let found = disk
        .run(FIND_BACKUP_ACTIVITY, move || find_newest_verified(&backups))
        .await;
    let found = found.inspect_err(|hangs| console.report(&hangs.to_string()));
    let (path, record) = found
        .ok()?
        .filter(|(_, record)| is_same_cluster(record, facts))?;
    if !is_current(&record, facts) {
        return None;
    }
    console.report("reading the most recent backup");
    measure_live_data_with_timeout(path, record, facts).await
}

/// Measures the live data in a backup, or returns `None` if it cannot be read in time.
pub(super) async fn measure_live_data_with_timeout(
    path: PathBuf,
    record: BackupMetadata,
    facts: &ClusterSpace,
) -> Option<LiveDataSize> {
    let facts = facts.clone();
    let reading = tokio::task::spawn_blocking(move || measure_live_data(&path, &record, &facts));
    let read = tokio::time::timeout(READ_TIMEOUT, reading).await;
    read.ok()?.ok()?
}

fn is_current(record: &BackupMetadata, facts: &ClusterSpace) -> bool {
    facts.revision == Some(record.snapshot.reached_revision())
}

/// Measures the live data in a backup, or returns `None` if it cannot be read.
#[must_use]
pub fn measure_live_data(
    backup: &Path,
    record: &BackupMetadata,
    facts: &ClusterSpace,
) -> Option<LiveDataSize> {
    let mut live = LiveDataSize {
        keys: 0,
        bytes: 0,
        is_current: is_current(record, facts),
        is_limit: is_current(record, facts),
    };
    let past = StateView::from_snapshot(backup).ok()?;
    let all = [Vec::new()];
    let counted = past.for_each_key(&all, &|_| true, &mut |one| {
        live.keys += 1;
        live.bytes += (one.key.len() + one.value.len()) as u64;
        ControlFlow::Continue(())
    });
    counted.ok().map(|_| live)
}

/// A verified backup taken before anything is removed.
pub(super) struct SafetyBackup {
    pub(super) path: PathBuf,
    pub(super) record: BackupMetadata,
    /// Whether the backup is up to date. If not, it lacks only deletions.
    pub(super) is_current: bool,
}

/// Ensures that there is a verified backup and that it is safe to delete objects.
pub async fn back_up_before_deletion(place: &SpaceTarget, console: &dyn Console) -> Result<()> {
    let limits = ReclaimLimits {
        max_pause_s: u64::MAX,
        disks_have_room: true,
    };
    let forbidding = |facts: &ClusterSpace| {
        let mut refusals = refusals(facts, &ReclaimProgress::default(), limits);
        refusals.retain(ReclaimRefusal::forbids_deletion);
        refusals
    };
    let facts = inspect_when_ready(place, console, false, forbidding).await?;
    let refusals = forbidding(&facts);
    if !refusals.is_empty() {
        return Err(SpaceError::Refused(refusals));
    }
    ensure_backup(place, &DiskWatchdog::default(), &facts, console)
        .await
        .map(|_| ())
}

/// Returns the newest backup if it is up to date, or takes a new one. If the disk is too full for
/// that, accepts a backup that lacks only deletions.
pub(super) async fn ensure_backup(
    place: &SpaceTarget,
    disk: &DiskWatchdog,
    facts: &ClusterSpace,
    console: &dyn Console,
) -> Result<SafetyBackup> {
    let backups = place.backup_path.clone();
    let newest = disk
        .run(FIND_BACKUP_ACTIVITY, move || find_newest_verified(&backups))
        .await;
    let newest = newest.map_err(|hangs| problem!("{hangs}\n{NO_BACKUP_ADVICE}"))?;
    // A node can run several etcd clusters, and the backups of one would displace another's.
    if let Some((path, record)) = &newest
        && !is_same_cluster(record, facts)
    {
        bail!(
            "cannot take a backup: the backup directory contains a backup of a different cluster \
             ({}); no changes were made. Sharing the directory could cause that cluster's \
             backups to be pruned. Use --backup-dir to choose a different directory",
            path.display()
        );
    }
    if let Some((path, record)) = &newest
        && is_current(record, facts)
    {
        let text = format!("verified backup {} is up to date", path.display());
        console.report(&text);
        return Ok(SafetyBackup {
            path: path.clone(),
            record: record.clone(),
            is_current: true,
        });
    }
    console.report("taking a backup");
    let error = match take_backup(place, console).await {
        Ok((path, record)) => {
            console.report(&format!(
                "verified backup {} at revision {}",
                path.display(),
                record.snapshot.revision
            ));
            return Ok(SafetyBackup {
                path,
                record,
                is_current: true,
            });
        }
        Err(error) => error,
    };
    if let Some((path, record)) = newest
        && error.reason() == FailureReason::InsufficientSpace
        && has_all_writes(place, &record, facts).await
    {
        console.report(&format!(
            "cannot take a new backup: {error}. Using verified backup {} instead, because the \
             only changes since it was taken are deletions",
            path.display()
        ));
        return Ok(SafetyBackup {
            path,
            record,
            is_current: false,
        });
    }
    bail!("cannot take a backup: {error}; no changes were made to etcd\n{NO_BACKUP_ADVICE}")
}

/// Returns whether a backup lacks only deletions. Its revision is not enough to tell, because etcd
/// may have accepted writes between two alarms.
async fn has_all_writes(
    place: &SpaceTarget,
    record: &BackupMetadata,
    facts: &ClusterSpace,
) -> bool {
    let Some(revision) = facts.revision.filter(|_| facts.is_out_of_space()) else {
        return false;
    };
    let since = record.snapshot.reached_revision();
    let Ok(own) = MemberClient::connect(&place.run.connection).await else {
        return false;
    };
    // If the query fails, assume that writes are missing.
    let asked = own.has_only_deletions(since, revision).await;
    asked.unwrap_or_default()
}

async fn take_backup(
    place: &SpaceTarget,
    console: &dyn Console,
) -> Result<(PathBuf, BackupMetadata), BackupRunError> {
    let events = Arc::new(Mutex::new(Vec::new()));
    let noticed = events.clone();
    let runner = BackupRunner {
        repository: Repository::create(&place.backup_path)?,
        has_hung: false,
        disk: DiskWatchdog::default(),
        now: Timestamp::now,
        monitor: Arc::from(console.progress()),
        on_event: Arc::new(move |event| {
            let mut events = noticed.lock().unwrap_or_else(PoisonError::into_inner);
            events.push(event.to_string());
        }),
    };
    let deadline = Instant::now() + RUNNING_BACKUP_TIMEOUT;
    let mut is_told = false;
    let made = loop {
        match runner
            .run(
                &place.run,
                RetentionConfig::without_tiers(RetentionLimit::None),
            )
            .await
        {
            Err(BackupRunError::Repository(RepositoryError::Locked { .. }))
                if Instant::now() < deadline =>
            {
                report_once(&mut is_told, console);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            made => break made,
        }
    };
    runner.monitor.finish();
    // Events include older backups being pruned because the disk is full.
    for event in &*events.lock().unwrap_or_else(PoisonError::into_inner) {
        console.report(event);
    }
    made.map(|finished| (finished.path, finished.record))
}

fn report_once(is_told: &mut bool, console: &dyn Console) {
    if !std::mem::replace(is_told, true) {
        console.report("waiting for a running backup on this node to finish");
    }
}

/// Blocks local backups until the lock is dropped. Returns `None` if a backup is running.
pub(super) async fn try_lock_backups(
    place: &SpaceTarget,
    disk: &DiskWatchdog,
) -> Result<Option<LockedRepository>> {
    let backups = place.backup_path.clone();
    let locking = move || Repository::open(&backups)?.lock();
    match disk.run("locking the backup directory", locking).await? {
        Err(RepositoryError::Locked { .. }) => Ok(None),
        locked => Ok(Some(locked?)),
    }
}

/// Waits for a running backup, then blocks local backups until the lock is dropped. Returns `None`
/// if the backup directory is missing or unusable.
pub(super) async fn wait_and_lock_backups(
    place: &SpaceTarget,
    disk: &DiskWatchdog,
    console: &dyn Console,
) -> Result<Option<LockedRepository>> {
    let deadline = Instant::now() + RUNNING_BACKUP_TIMEOUT;
    let mut is_told = false;
    loop {
        let backups = place.backup_path.clone();
        let locking = move || Repository::open(&backups).ok().map(|all| all.lock());
        let locked = match disk.run("locking the backup directory", locking).await {
            Ok(Some(locked)) => locked,
            Ok(None) => return Ok(None),
            // No backup can run on a hung disk, and the code that reads from it reports the hang.
            Err(_) => return Ok(None),
        };
        match locked {
            Err(RepositoryError::Locked { .. }) if Instant::now() < deadline => {
                report_once(&mut is_told, console);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            // A full backup disk must not prevent freeing space in etcd.
            Err(error) if error.is_disk_full() => return Ok(None),
            locked => return Ok(Some(locked?)),
        }
    }
}
