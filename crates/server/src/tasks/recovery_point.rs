//! Measures the local recovery point. A checkpoint counts only if the change log leads to it from a
//! verified backup.

use crate::state::ServerState;
use crate::state::inventory::RetainedBackup;
use crate::state::recovery_points::{CheckedLog, LogProgress};
use change_log::covered_until;
use disk::watchdog::DiskWatchdog;
use jiff::Timestamp;
use repository::change_log::ChangeLog;
use repository::change_log::ChangeLogError;
use repository::change_log::confirmed::ConfirmedRevision;
use repository::directory::{Repository, file_names::snapshot_file};
use std::sync::Arc;

/// Measures after each checkpoint and each scan of the backup directory. Never returns.
pub(crate) async fn measure(state: Arc<ServerState>) {
    let (mut progress, mut scans) = (state.log_progress.subscribe(), state.subscribe_to_scans());
    let (mut logged_until, mut has_failed, disk) = (None, false, DiskWatchdog::default());
    loop {
        tokio::select! {
            _ = progress.changed() => {}
            _ = scans.changed() => {}
        }
        let current = progress.borrow_and_update().filter(|_| state.is_active());
        let status = state.status(Timestamp::now());
        let backups = status.inventory.entries;
        let with_quorum = backups.iter().find(|backup| backup.record.linearized);
        let backed_up_until = with_quorum.map(|backup| backup.record.started_at);
        let (shared, newest) = (
            state.clone(),
            backups.first().map(|backup| backup.record.finished_at),
        );
        let check =
            move || current.map(|current| (current, find_base(&shared, current, backups), newest));
        let checked: Option<CheckedLog> = tokio::task::spawn_blocking(check).await.ok().flatten();
        let checkpoint = current.and_then(|current| current.checkpoint);
        state.checked_log.send_replace(checked.clone());
        logged_until = match checked {
            Some((progress, Some(base), _)) => {
                let log = ChangeLog::inside(state.repository());
                let stored = disk.run("writing the change log", move || {
                    store_checkpoint(&log, progress, base)
                });
                let stored = stored.await.unwrap_or_else(|hang| Err(hang.into()));
                if let (Err(error), false) = (&stored, has_failed) {
                    tracing::warn!("cannot advance the local recovery point: {error}; retrying");
                }
                has_failed = stored.is_err();
                stored.unwrap_or(None).or(logged_until)
            }
            _ => None,
        };
        state.update_recovery_points(|points| {
            let now = Timestamp::now();
            // A time in the future comes from a clock that has since been corrected.
            let past = |time: Option<Timestamp>| time.filter(|time| *time <= now);
            points.measured_since = points.measured_since.or(checkpoint.map(|_| now));
            points.local = past(logged_until).max(past(backed_up_until));
            let window = past(logged_until).zip(status.inventory.window_start);
            let window = window.map(|(end, start)| end.duration_since(start.min(end)));
            // Without the change log, only the moments of the backups can be restored.
            points.window = points.measured_since.map(|_| window.unwrap_or_default());
            points
                .worst_local
                .track(points.measured_since.and(points.local), now);
            if points.changes.is_none() {
                points.offsite = past(
                    status
                        .offsite
                        .and_then(|(own, _)| own.checked.recovery_point),
                );
                points.worst_offsite.track(points.offsite, now);
            }
        });
    }
}

/// Makes the checkpoint visible to restores, which must accept every time that is reported as
/// covered. Returns its time.
fn store_checkpoint(
    log: &ChangeLog,
    progress: LogProgress,
    base: RetainedBackup,
) -> Result<Option<Timestamp>, ChangeLogError> {
    let Some(checkpoint) = progress.checkpoint else {
        return Ok(None);
    };
    // The segments of a busy cluster already cover it.
    if log
        .coverage()?
        .is_none_or(|coverage| coverage.until < checkpoint.at)
    {
        log.confirm(ConfirmedRevision {
            watch_opened_at: progress.watch_opened_at,
            incarnation: progress.incarnation.number,
            cluster_id: progress.incarnation.cluster_id,
            backup: base.name,
            revision: checkpoint.revision,
            at: checkpoint.at,
        })?;
    }
    Ok(Some(checkpoint.at))
}

/// Returns the newest backup that the log has reached, if the log continues it without a gap.
fn find_base(
    state: &ServerState,
    progress: LogProgress,
    backups: Vec<RetainedBackup>,
) -> Option<RetainedBackup> {
    let log = ChangeLog::for_repository(&Repository::open(state.repository()).ok()?);
    let names: Vec<_> = log
        .live_segments(progress.incarnation)
        .ok()?
        .iter()
        .map(|own| own.name)
        .collect();
    let logged = names.last().map(|last| last.to.last_complete_revision());
    let end = logged.max(progress.checkpoint.map(|checkpoint| checkpoint.revision))?;
    let backup = backups
        .into_iter()
        .find(|own| own.record.snapshot.reached_revision() <= end)?;
    let revision = backup.record.snapshot.reached_revision();
    if logged < Some(end) {
        // Nothing has been logged since etcd was restored or compacted, so nothing can be compared.
        let is_watched = backup.record.started_at >= progress.watch_opened_at;
        return (revision == end && (is_watched || revision == 1)).then_some(backup);
    }
    let is_known = state
        .checked_log
        .borrow()
        .as_ref()
        .is_some_and(|(before, base, _)| {
            before.incarnation == progress.incarnation
                && base.as_ref().is_some_and(|base| base.name == backup.name)
        })
        && names
            .iter()
            .any(|name| (name.after.main() + 1..=name.to.main()).contains(&revision));
    let snapshot = state
        .repository()
        .join(&backup.name)
        .join(snapshot_file(&backup.name));
    let is_continued = covered_until(&names, revision) >= end
        && (is_known || log.continues_snapshot(&names, &snapshot));
    is_continued.then_some(backup)
}
