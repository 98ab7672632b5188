//! Takes a backup before anything is removed from etcd, and measures the live data in it.

use super::error::{Result, SpaceError};
use super::wait_until_ready::inspect_when_ready;
use crate::inspect::LocalEtcdSettings;
use crate::plan::{
    ClusterSpaceUsage, DefragSafetyLimits, LiveDataSize, ReclaimProgress, ReclaimRefusal, refusals,
};
use backup::{BackupRunError, BackupRunner};
use disk::{DiskWatchdog, run_without_runtime};
use jiff::Timestamp;
use policy::failure_reason::FailureReason;
use policy::metadata::{BackupMetadata, Level};
use policy::retention::rules::RetentionLimit;
use policy::retention::tiers::RetentionConfig;
use recovery::{Console, bail, problem};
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

/// Returns a disk operation that finds the directory and metadata of the newest verified backup of
/// any cluster.
fn find_newest(
    settings: &LocalEtcdSettings,
) -> impl FnOnce() -> Option<(PathBuf, BackupMetadata)> + use<> {
    let backups = settings.backup_path.clone();
    move || {
        let entries = Repository::open(&backups).ok()?.local_entries().ok()?;
        entries.iter().find_map(|entry| {
            let record = entry.metadata()?;
            let is_verified = record.verified.contains(&Level::Content);
            is_verified.then(|| (backups.join(&entry.name), record.clone()))
        })
    }
}

fn is_same_cluster(record: &BackupMetadata, cluster: &ClusterSpaceUsage) -> bool {
    record.member.cluster_id == format!("{:x}", cluster.cluster_id)
}

/// Returns the directory and metadata of the newest verified backup. Returns `None` if it belongs
/// to another cluster or the disk hangs.
#[must_use]
pub fn newest_cluster_backup(
    settings: &LocalEtcdSettings,
    cluster: &ClusterSpaceUsage,
) -> Option<(PathBuf, BackupMetadata)> {
    let found = run_without_runtime(FIND_BACKUP_ACTIVITY, find_newest(settings)).ok()?;
    found.filter(|(_, record)| is_same_cluster(record, cluster))
}

/// Measures the live data if the newest verified backup is up to date.
pub(super) async fn current_live_data(
    settings: &LocalEtcdSettings,
    disk: &DiskWatchdog,
    cluster: &ClusterSpaceUsage,
    console: &dyn Console,
) -> Option<LiveDataSize> {
    let found = disk.run(FIND_BACKUP_ACTIVITY, find_newest(settings)).await;
    let found = found.inspect_err(|hang| console.report(&hang.to_string()));
    let (path, record) = found.ok()??;
    if !is_same_cluster(&record, cluster) || !is_current(&record, cluster) {
        return None;
    }
    console.report("reading the most recent backup");
    measure_live_data_with_timeout(path, record, cluster).await
}

/// Measures the live data in a backup, or returns `None` if it cannot be read in time.
pub(super) async fn measure_live_data_with_timeout(
    path: PathBuf,
    record: BackupMetadata,
    cluster: &ClusterSpaceUsage,
) -> Option<LiveDataSize> {
    let cluster = cluster.clone();
    let reading = tokio::task::spawn_blocking(move || measure_live_data(&path, &record, &cluster));
    let read = tokio::time::timeout(READ_TIMEOUT, reading).await;
    read.ok()?.ok()?
}

fn is_current(record: &BackupMetadata, cluster: &ClusterSpaceUsage) -> bool {
    cluster.revision == Some(record.snapshot.reached_revision())
}

/// Measures the live data in a backup, or returns `None` if it cannot be read.
#[must_use]
fn measure_live_data(
    backup: &Path,
    record: &BackupMetadata,
    cluster: &ClusterSpaceUsage,
) -> Option<LiveDataSize> {
    let mut live = LiveDataSize {
        keys: 0,
        bytes: 0,
        is_current: is_current(record, cluster),
        is_limit: is_current(record, cluster),
    };
    let view = StateView::from_snapshot(backup).ok()?;
    let prefixes = [Vec::new()];
    let counted = view.for_each_key(&prefixes, &|_| true, &mut |entry| {
        live.keys += 1;
        live.bytes += (entry.key.len() + entry.value.len()) as u64;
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
pub async fn back_up_before_deletion(
    settings: &LocalEtcdSettings,
    console: &dyn Console,
) -> Result<()> {
    let limits = DefragSafetyLimits {
        max_pause_s: u64::MAX,
        disks_have_room: true,
    };
    let blockers = |cluster: &ClusterSpaceUsage| {
        let mut refusals = refusals(cluster, &ReclaimProgress::default(), limits);
        refusals.retain(ReclaimRefusal::forbids_deletion);
        refusals
    };
    let cluster = inspect_when_ready(settings, console, false, blockers).await?;
    let refusals = blockers(&cluster);
    if !refusals.is_empty() {
        return Err(SpaceError::Refused(refusals));
    }
    ensure_backup(settings, &DiskWatchdog::default(), &cluster, console).await?;
    Ok(())
}

/// Returns the newest backup if it is up to date, or takes a new one. If the disk is too full for
/// that, accepts a backup that lacks only deletions.
pub(super) async fn ensure_backup(
    settings: &LocalEtcdSettings,
    disk: &DiskWatchdog,
    cluster: &ClusterSpaceUsage,
    console: &dyn Console,
) -> Result<SafetyBackup> {
    let newest = disk.run(FIND_BACKUP_ACTIVITY, find_newest(settings)).await;
    let newest = newest.map_err(|hang| problem!("{hang}\n{NO_BACKUP_ADVICE}"))?;
    // A node can run several etcd clusters, and the backups of one would displace another's.
    if let Some((path, record)) = &newest
        && !is_same_cluster(record, cluster)
    {
        bail!(
            "cannot take a backup: the backup directory contains a backup of a different cluster \
             ({}); no changes were made. Sharing the directory could cause that cluster's \
             backups to be pruned. Use --backup-dir to choose a different directory",
            path.display()
        );
    }
    if let Some((path, record)) = &newest
        && is_current(record, cluster)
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
    let error = match take_backup(settings, console).await {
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
        && has_all_writes(settings, &record, cluster).await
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
    settings: &LocalEtcdSettings,
    record: &BackupMetadata,
    cluster: &ClusterSpaceUsage,
) -> bool {
    let Some(revision) = cluster.revision.filter(|_| cluster.is_out_of_space()) else {
        return false;
    };
    let since = record.snapshot.reached_revision();
    let Ok(client) = settings.connect().await else {
        return false;
    };
    // If the query fails, assume that writes are missing.
    let only_deletions = client.has_only_deletions(since, revision).await;
    only_deletions.unwrap_or_default()
}

async fn take_backup(
    settings: &LocalEtcdSettings,
    console: &dyn Console,
) -> Result<(PathBuf, BackupMetadata), BackupRunError> {
    let events = Arc::new(Mutex::new(Vec::new()));
    let collected = events.clone();
    let runner = BackupRunner {
        repository: Repository::create(&settings.backup_path)?,
        has_hung: false,
        disk: DiskWatchdog::default(),
        now: Timestamp::now,
        monitor: Arc::from(console.progress()),
        on_event: Arc::new(move |event| {
            let mut events = collected.lock().unwrap_or_else(PoisonError::into_inner);
            events.push(event.to_string());
        }),
    };
    let deadline = Instant::now() + RUNNING_BACKUP_TIMEOUT;
    let mut is_reported = false;
    let retention = RetentionConfig::without_tiers(RetentionLimit::None);
    let result = loop {
        match runner.run(&settings.run, retention).await {
            Err(BackupRunError::Repository(RepositoryError::Locked { .. }))
                if Instant::now() < deadline =>
            {
                report_once(&mut is_reported, console);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            result => break result,
        }
    };
    runner.monitor.finish();
    // Events include older backups being pruned because the disk is full.
    for event in &*events.lock().unwrap_or_else(PoisonError::into_inner) {
        console.report(event);
    }
    result.map(|finished| (finished.path, finished.record))
}

fn report_once(is_reported: &mut bool, console: &dyn Console) {
    if !std::mem::replace(is_reported, true) {
        console.report("waiting for a running backup on this node to finish");
    }
}

/// Blocks local backups until the lock is dropped. Returns `None` if a backup is running.
pub(super) async fn try_lock_backups(
    settings: &LocalEtcdSettings,
    disk: &DiskWatchdog,
) -> Result<Option<LockedRepository>> {
    let backups = settings.backup_path.clone();
    let locking = move || Repository::open(&backups)?.lock();
    match disk.run("locking the backup directory", locking).await? {
        Err(RepositoryError::Locked { .. }) => Ok(None),
        locked => Ok(Some(locked?)),
    }
}

/// Waits for a running backup, then blocks local backups until the lock is dropped. Returns `None`
/// if the backup directory is missing or unusable.
pub(super) async fn wait_and_lock_backups(
    settings: &LocalEtcdSettings,
    disk: &DiskWatchdog,
    console: &dyn Console,
) -> Result<Option<LockedRepository>> {
    let deadline = Instant::now() + RUNNING_BACKUP_TIMEOUT;
    let mut is_reported = false;
    loop {
        let backups = settings.backup_path.clone();
        let locking = move || Some(Repository::open(&backups).ok()?.lock());
        // No backup can run on a hung disk, and the code that reads from it reports the hang.
        let Ok(Some(locked)) = disk.run("locking the backup directory", locking).await else {
            return Ok(None);
        };
        match locked {
            Err(RepositoryError::Locked { .. }) if Instant::now() < deadline => {
                report_once(&mut is_reported, console);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            // A full backup disk must not prevent freeing space in etcd.
            Err(error) if error.is_disk_full() => return Ok(None),
            locked => return Ok(Some(locked?)),
        }
    }
}
