//! Takes a backup before anything is removed from etcd, and measures the live data in it.

use super::error::{Result, SpaceError};
use super::wait::look_when_ready;
use crate::error::{bail, problem};
use crate::plan::{Done, Facts, Limits, Live, Refusal, refusals};
use crate::target::Place;
use backup::{RunError, Runner};
use disk::{Disk, run_without_runtime};
use etcd_client::MemberClient;
use history::state_view::Past;
use jiff::Timestamp;
use policy::failure_reason::Reason;
use policy::metadata::{Level, Record};
use policy::retention::rules::Policy;
use policy::retention::tiers::Keep;
use recovery::Console;
use repository::directory::{Locked, Repository, RepositoryError};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Time to wait for a running backup to finish.
const OTHER_ENDS_WITHIN: Duration = Duration::from_secs(600);
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Advice for when no backup can be taken.
const INSTEAD: &str = "If the problem is the backup disk, free up space on it or use --backup-dir \
    to back up to a different disk";
/// Long enough to read a backup of the largest etcd database.
const READ_WITHIN: Duration = Duration::from_secs(300);
const LOOKING: &str = "looking for the most recent backup";

/// Returns the directory and metadata of the newest verified backup of any cluster.
fn newest(backups: &Path) -> Option<(PathBuf, Record)> {
    let repository = Repository::open(backups).ok()?;
    let entries = repository.local_entries().ok()?;
    entries.iter().find_map(|entry| {
        let record = entry.record()?;
        let is_proven = record.verified.contains(&Level::Content);
        is_proven.then(|| (backups.join(&entry.name), record.clone()))
    })
}

fn is_of(record: &Record, facts: &Facts) -> bool {
    record.member.cluster_id == format!("{:x}", facts.cluster_id)
}

/// Returns the directory and metadata of the newest verified backup. Returns `None` if it belongs
/// to another cluster or the disk hangs.
#[must_use]
pub fn newest_of(place: &Place, facts: &Facts) -> Option<(PathBuf, Record)> {
    let backups = place.backup_path.clone();
    let found = run_without_runtime(LOOKING, move || newest(&backups));
    found.ok()?.filter(|(_, record)| is_of(record, facts))
}

/// Measures the live data if the newest verified backup is up to date.
pub(super) async fn live_now(
    place: &Place,
    disk: &Disk,
    facts: &Facts,
    console: &dyn Console,
) -> Option<Live> {
    let backups = place.backup_path.clone();
    let found = disk.run(LOOKING, move || newest(&backups)).await;
    let found = found.inspect_err(|hangs| console.report(&hangs.to_string()));
    let (path, record) = found.ok()?.filter(|(_, record)| is_of(record, facts))?;
    if !is_current(&record, facts) {
        return None;
    }
    console.report("reading the most recent backup");
    read_live(path, record, facts).await
}

/// Measures the live data in a backup, or returns `None` if it cannot be read in time.
pub(super) async fn read_live(path: PathBuf, record: Record, facts: &Facts) -> Option<Live> {
    let facts = facts.clone();
    let reading = tokio::task::spawn_blocking(move || live_in(&path, &record, &facts));
    let read = tokio::time::timeout(READ_WITHIN, reading).await;
    read.ok()?.ok()?
}

fn is_current(record: &Record, facts: &Facts) -> bool {
    facts.revision == Some(record.snapshot.reached_revision())
}

/// Measures the live data in a backup, or returns `None` if it cannot be read.
#[must_use]
pub fn live_in(backup: &Path, record: &Record, facts: &Facts) -> Option<Live> {
    let mut live = Live {
        keys: 0,
        bytes: 0,
        is_current: is_current(record, facts),
        is_limit: is_current(record, facts),
    };
    let past = Past::of_snapshot(backup).ok()?;
    let all = [Vec::new()];
    let counted = past.each(&all, &|_| true, &mut |one| {
        live.keys += 1;
        live.bytes += (one.key.len() + one.value.len()) as u64;
        ControlFlow::Continue(())
    });
    counted.ok().map(|_| live)
}

/// A verified backup taken before anything is removed.
pub(super) struct BackedUp {
    pub(super) path: PathBuf,
    pub(super) record: Record,
    /// Whether the backup is up to date. If not, it lacks only deletions.
    pub(super) is_current: bool,
}

/// Ensures that there is a verified backup and that it is safe to delete objects.
pub async fn back_up_before_deletion(place: &Place, console: &dyn Console) -> Result<()> {
    let limits = Limits {
        max_pause_s: u64::MAX,
        disks_have_room: true,
    };
    let forbidding = |facts: &Facts| {
        let mut refusals = refusals(facts, &Done::default(), limits);
        refusals.retain(Refusal::forbids_deletion);
        refusals
    };
    let facts = look_when_ready(place, console, false, forbidding).await?;
    let refusals = forbidding(&facts);
    if !refusals.is_empty() {
        return Err(SpaceError::Refused(refusals));
    }
    back_up(place, &Disk::default(), &facts, console)
        .await
        .map(|_| ())
}

/// Returns the newest backup if it is up to date, or takes a new one. If the disk is too full for
/// that, accepts a backup that lacks only deletions.
pub(super) async fn back_up(
    place: &Place,
    disk: &Disk,
    facts: &Facts,
    console: &dyn Console,
) -> Result<BackedUp> {
    let backups = place.backup_path.clone();
    let newest = disk.run(LOOKING, move || newest(&backups)).await;
    let newest = newest.map_err(|hangs| problem!("{hangs}\n{INSTEAD}"))?;
    // A node can run several etcd clusters, and the backups of one would displace another's.
    if let Some((path, record)) = &newest
        && !is_of(record, facts)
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
        return Ok(BackedUp {
            path: path.clone(),
            record: record.clone(),
            is_current: true,
        });
    }
    console.report("taking a backup");
    let error = match make(place, console).await {
        Ok((path, record)) => {
            console.report(&format!(
                "verified backup {} at revision {}",
                path.display(),
                record.snapshot.revision
            ));
            return Ok(BackedUp {
                path,
                record,
                is_current: true,
            });
        }
        Err(error) => error,
    };
    if let Some((path, record)) = newest
        && error.reason() == Reason::InsufficientSpace
        && has_all_writes(place, &record, facts).await
    {
        console.report(&format!(
            "cannot take a new backup: {error}. Using verified backup {} instead, because the \
             only changes since it was taken are deletions",
            path.display()
        ));
        return Ok(BackedUp {
            path,
            record,
            is_current: false,
        });
    }
    bail!("cannot take a backup: {error}; no changes were made to etcd\n{INSTEAD}")
}

/// Returns whether a backup lacks only deletions. Its revision is not enough to tell, because etcd
/// may have accepted writes between two alarms.
async fn has_all_writes(place: &Place, record: &Record, facts: &Facts) -> bool {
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

async fn make(place: &Place, console: &dyn Console) -> Result<(PathBuf, Record), RunError> {
    let events = Arc::new(Mutex::new(Vec::new()));
    let noticed = events.clone();
    let runner = Runner {
        repository: Repository::create(&place.backup_path)?,
        has_hung: false,
        disk: Disk::default(),
        now: Timestamp::now,
        monitor: Arc::from(console.progress()),
        on_event: Arc::new(move |event| {
            let mut events = noticed.lock().unwrap_or_else(PoisonError::into_inner);
            events.push(event.to_string());
        }),
    };
    let deadline = Instant::now() + OTHER_ENDS_WITHIN;
    let mut is_told = false;
    let made = loop {
        match runner.run(&place.run, Keep::newest(Policy::None)).await {
            Err(RunError::Repository(RepositoryError::Locked { .. }))
                if Instant::now() < deadline =>
            {
                report_once(&mut is_told, console);
                tokio::time::sleep(LOOK_EVERY).await;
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
pub(super) async fn lock_now(place: &Place, disk: &Disk) -> Result<Option<Locked>> {
    let backups = place.backup_path.clone();
    let locking = move || Repository::open(&backups)?.lock();
    match disk.run("locking the backup directory", locking).await? {
        Err(RepositoryError::Locked { .. }) => Ok(None),
        locked => Ok(Some(locked?)),
    }
}

/// Waits for a running backup, then blocks local backups until the lock is dropped. Returns `None`
/// if the backup directory is missing or unusable.
pub(super) async fn hold_up_backups(
    place: &Place,
    disk: &Disk,
    console: &dyn Console,
) -> Result<Option<Locked>> {
    let deadline = Instant::now() + OTHER_ENDS_WITHIN;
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
                tokio::time::sleep(LOOK_EVERY).await;
            }
            // A full backup disk must not prevent freeing space in etcd.
            Err(error) if error.is_disk_full() => return Ok(None),
            locked => return Ok(Some(locked?)),
        }
    }
}
