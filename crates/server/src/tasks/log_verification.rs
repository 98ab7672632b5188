//! Compares the change log with each new backup, and takes segments that disagree out of use.
//!
//! A backup of another incarnation also differs from the log. A difference therefore counts only if
//! the backup is known to be from the log's incarnation (see [`Provenance`]).

use crate::backup_plan::DEFAULT_ORIGIN;
use crate::state::ServerState;
use crate::state::inventory::RetainedBackup;
use crate::state::recovery_points::LogProgress;
use disk::DiskWatchdog;
use disk::progress::{NoopMonitor, SharedMonitor};
use jiff::Timestamp;
use repository::change_log::{BackupComparison, ChangeLog, ChangeLogError, taken_at};
use repository::directory::file_names::snapshot_file;
use std::sync::Arc;
use std::time::Duration;

const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// What shows that a backup is from the log's incarnation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Provenance {
    /// This server took it while one watch stayed open. A reset or restore would have ended that.
    Watched,
    /// The log has to have started before the backup, and to have its newest change.
    Unwatched,
}

/// How far the log has been compared during one watch. etcd may have been rolled back between two
/// watches, so each starts over.
#[derive(Default)]
struct Compared {
    watch_opened_at: Timestamp,
    revision: i64,
}

/// Runs after each checkpoint, at which the log on disk has reached all earlier backups.
pub(crate) async fn run(state: Arc<ServerState>) {
    let (mut updates, disk) = (state.log_progress.subscribe(), DiskWatchdog::default());
    let (mut compared, mut last_backup) = (Compared::default(), None::<String>);
    let monitor: SharedMonitor = Arc::new(NoopMonitor);
    while updates.changed().await.is_ok() {
        let progress = updates.borrow_and_update().filter(|_| state.is_active());
        let Some((progress, checkpoint)) = progress.and_then(|own| Some((own, own.checkpoint?)))
        else {
            continue;
        };
        let watch_opened_at = progress.watch_opened_at;
        if compared.watch_opened_at != watch_opened_at {
            compared = Compared {
                watch_opened_at,
                revision: 0,
            };
        }
        let mut backups = state.status(Timestamp::now()).inventory.entries;
        backups.retain(|own| {
            own.record.finished_at <= checkpoint.at && Some(&own.name) > last_backup.as_ref()
        });
        if last_backup.is_none() {
            backups.truncate(1);
        }
        for backup in backups.into_iter().rev() {
            let (name, record) = (backup.name.clone(), &backup.record);
            last_backup = Some(name.clone());
            let revision = record.snapshot.reached_revision();
            let cluster_id = u64::from_str_radix(&record.member.cluster_id, 16);
            if cluster_id != Ok(progress.incarnation.cluster_id) || revision > checkpoint.revision {
                continue;
            }
            let provenance =
                if record.origin == DEFAULT_ORIGIN && record.started_at >= watch_opened_at {
                    Provenance::Watched
                } else {
                    Provenance::Unwatched
                };
            let (shared, after) = (state.clone(), compared.revision);
            let work = move |monitor: &SharedMonitor| {
                verify(&shared, (&backup, provenance), (progress, after), monitor)
            };
            let result = disk
                .run_with_progress("verifying the change log", &monitor, work)
                .await;
            match result.map_err(ChangeLogError::from).flatten() {
                Ok(()) if provenance == Provenance::Watched => compared.revision = revision,
                Ok(()) => {}
                Err(error) => tracing::warn!(
                    backup = name,
                    "cannot verify the change log: {error}; will retry with the next backup"
                ),
            }
        }
    }
}

fn verify(
    state: &ServerState,
    (backup, provenance): (&RetainedBackup, Provenance),
    (LogProgress { incarnation, .. }, after): (LogProgress, i64),
    monitor: &SharedMonitor,
) -> Result<(), ChangeLogError> {
    let log = ChangeLog::inside(state.repository())
        .with_listener(Arc::new(|event| tracing::warn!("{event}")));
    let first = log.live_segments(incarnation)?.first().map(|own| own.name);
    let is_unwatched = provenance == Provenance::Unwatched;
    if is_unwatched && first.is_none_or(|first| first.since > taken_at(&backup.record)) {
        return Ok(());
    }
    let snapshot = state
        .repository()
        .join(&backup.name)
        .join(snapshot_file(&backup.name));
    let comparison = match log.compare_with_backup((incarnation, after), &snapshot, &**monitor) {
        Ok(comparison) if is_unwatched && !comparison.has_newest => return Ok(()),
        comparison => comparison?,
    };
    for (segment, mismatch) in &comparison.mismatched {
        tracing::error!(
            backup = backup.name,
            "change log segment {segment} does not match the backup and will not be used: \
             {mismatch}. Check whether etcd was rolled back, and check the member for corruption"
        );
    }
    let (matching, is_mismatched) = (comparison.matching, !comparison.mismatched.is_empty());
    let result = reject(&log, comparison, monitor);
    if is_mismatched {
        state.log_rejections.send_modify(|count| *count += 1);
        state.request_scan();
    }
    state.add_verified_changes(matching);
    result
}

fn reject(
    log: &ChangeLog,
    comparison: BackupComparison,
    monitor: &SharedMonitor,
) -> Result<(), ChangeLogError> {
    if comparison.mismatched.is_empty() && comparison.unreadable.is_empty() {
        return Ok(());
    }
    while monitor.advance(0).is_continue() {
        match log.writer(None, Timestamp::now(), monitor.clone()) {
            Ok(writer) if !writer.is_merging() => return writer.reject(comparison),
            Ok(_) | Err(ChangeLogError::Locked) => {}
            Err(error) => return Err(error),
        }
        std::thread::sleep(LOCK_RETRY_INTERVAL);
    }
    Err(ChangeLogError::Stopped)
}
