//! Uploads the newest verified backup on its own schedule.
//!
//! Uploads run on a separate thread, so an unresponsive store cannot delay or fail a backup.

use crate::state::ServerState;
use crate::state::uploads::{OffsiteCheckStatus, OffsiteState, UploadedBackup};
use crate::upload::config::{UploadMode, UploadPlan};
use crate::upload::pause::UploadPause;
use backup::stop_signal::StopSignal;
use disk::progress::ProgressMonitor;
use jiff::{SignedDuration, Timestamp};
use offsite::LastUpload;
use offsite::encryption::AgeRecipients;
use offsite::format::OffsiteObjectKey;
use offsite::store::Store;
use offsite::upload::health::OffsiteHealth;
use offsite::upload::node_uploader::{NodeUploadReport, NodeUploader, log_upload};
use offsite::upload_error::UploadError;
use policy::schedule::scheduler::retry_delay;
use policy::schedule::uploads::is_due;
use repository::directory::parse_backup_time;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// A backup whose name is this far ahead of its start time was named to sort after one taken while
/// the clock was wrong.
const MAX_NAME_SKEW: SignedDuration = SignedDuration::from_hours(1);
const INITIAL_DELAY: Duration = Duration::from_secs(1);
/// How often the node checks that the store still has its backups, even with nothing to upload.
const CHECK_INTERVAL: SignedDuration = SignedDuration::from_hours(24);
/// Limits the checks that continuous off-site backup can request while there is no new backup.
const MIN_CHECK_INTERVAL: SignedDuration = SignedDuration::from_secs(30);
/// The minimum time slice for uploading backups of previous clusters. Without it, a frequent
/// schedule would keep them from ever finishing.
const MIN_TIME_SLICE: Duration = Duration::from_secs(10 * 60);

type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Clone)]
pub(crate) struct Uploader {
    pub(crate) config: watch::Receiver<UploadMode>,
    pub(crate) stop: StopSignal,
    pub(crate) state: Arc<ServerState>,
}

/// Pauses an upload while a backup runs, and cancels it on a stop signal or configuration change.
struct UploadMonitor {
    stop: StopSignal,
    pause: UploadPause,
    config: watch::Receiver<UploadMode>,
    /// When the upload must yield to the next scheduled one.
    until: Option<Instant>,
}

impl UploadMonitor {
    fn must_end(&self) -> bool {
        self.stop.is_requested()
            || self.config.has_changed().unwrap_or(false)
            || self.until.is_some_and(|until| Instant::now() >= until)
    }
}

impl ProgressMonitor for UploadMonitor {
    fn step(&self, _: &'static str, _: u64) {}

    fn advance(&self, _: u64) -> ControlFlow<()> {
        self.pause.wait_unless(|| self.must_end());
        if self.must_end() {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DueAction {
    /// Upload the newest backup.
    Upload,
    /// Check that the store still has the off-site backups. The next upload may be a week away.
    Check,
}

impl DueAction {
    fn select(is_copy_due: bool, listed_at: Option<Timestamp>, now: Timestamp) -> Option<Self> {
        let is_check_due =
            listed_at.is_some_and(|at| now.duration_since(at).abs() >= CHECK_INTERVAL);
        if is_copy_due {
            return Some(DueAction::Upload);
        }
        is_check_due.then_some(DueAction::Check)
    }
}

impl Uploader {
    /// Runs until the server is stopped.
    pub(crate) async fn run(mut self) {
        while !self.stop.is_requested() {
            let config = self.config.borrow_and_update().clone();
            match config {
                UploadMode::Disabled | UploadMode::NotSelected => {
                    self.state.update_offsite(|state| *state = None)
                }
                UploadMode::Invalid { url, problem } => {
                    let state = OffsiteState {
                        url,
                        problem: Some(problem),
                        ..OffsiteState::default()
                    };
                    self.state.update_offsite(|now| *now = Some(state));
                }
                UploadMode::Enabled(plan) => self.run_plan(&plan).await,
            }
            tokio::select! {
                () = self.stop.wait() => {}
                changed = self.config.changed() => if changed.is_err() {
                    // The configuration comes from flags and cannot change.
                    return;
                }
            }
        }
    }

    /// Uploads according to `plan` until the server is stopped or the configuration changes.
    async fn run_plan(&self, plan: &Arc<UploadPlan>) {
        let state = OffsiteState {
            url: plan.url.to_string(),
            schedule: Some(plan.schedule.clone()),
            ..OffsiteState::default()
        };
        self.state.update_offsite(|now| *now = Some(state));
        let (load_plan, path) = (plan.clone(), self.state.repository().to_path_buf());
        let mut config = self.config.clone();
        // The disk that holds the upload state can hang.
        let before = tokio::select! {
            before = tokio::task::spawn_blocking(move || load_last_upload(&load_plan, &path)) => before,
            () = self.stop.wait() => return,
            Ok(()) = config.changed() => return,
        };
        if let Ok(Some((last, health))) = before {
            self.update_state(|state| {
                state.last = Some(last);
                state.checked = check_status(&health);
            });
        }
        let mut wait = INITIAL_DELAY;
        let mut failures = 0;
        loop {
            tokio::select! {
                () = tokio::time::sleep(wait) => {}
                () = self.state.upload_requests.notified() => {}
                () = self.stop.wait() => return,
                Ok(()) = config.changed() => return,
            }
            wait = POLL_INTERVAL;
            let Some(due) = self.due_action(plan) else {
                continue;
            };
            let (task_plan, path) = (plan.clone(), self.state.repository().to_path_buf());
            let monitor = self.new_monitor(None);
            let copying = move || run_and_log(due, &task_plan, &path, &monitor);
            let copied = tokio::select! {
                copied = tokio::task::spawn_blocking(copying) => copied,
                () = self.stop.wait() => return,
            };
            let join_failure = |error: tokio::task::JoinError| UploadFailure {
                problem: error.to_string(),
                last: None,
            };
            match copied.map_err(join_failure).flatten() {
                Ok(report) => {
                    failures = 0;
                    self.record_success(report, plan);
                    self.upload_previous_clusters(plan).await;
                }
                Err(_) if self.stop.is_requested() || config.has_changed().unwrap_or(false) => {
                    return;
                }
                Err(failure) => {
                    failures += 1;
                    wait = self.record_failure(failure, failures, plan);
                }
            }
        }
    }

    fn new_monitor(&self, until: Option<Instant>) -> UploadMonitor {
        UploadMonitor {
            stop: self.stop.clone(),
            pause: UploadPause::new(self.state.write_lock.clone()),
            config: self.config.clone(),
            until,
        }
    }

    /// Uploads the last backup of each previous cluster. Yields when the next regular upload is due
    /// and resumes after it.
    async fn upload_previous_clusters(&self, plan: &Arc<UploadPlan>) {
        let now = Timestamp::now();
        let due = plan.schedule.schedule.next_after(now, &plan.schedule.zone);
        let wait = due.and_then(|due| Duration::try_from(due.duration_since(now)).ok());
        let until = Instant::now().checked_add(wait.unwrap_or_default().max(MIN_TIME_SLICE));
        let monitor = self.new_monitor(until);
        let (plan, path) = (plan.clone(), self.state.repository().to_path_buf());
        let copying = move || {
            with_store(&plan, &path, |node, store| {
                node.upload_final_backups(store, &monitor)
            })
        };
        let copied = tokio::select! {
            copied = tokio::task::spawn_blocking(copying) => copied,
            () = self.stop.wait() => return,
        };
        let failed = |problem: String| {
            tracing::warn!(
                "cannot upload the last backup taken before etcd was reset or restored: \
                 {problem}; will retry after the next off-site backup"
            );
        };
        let results = match copied.map_err(BoxError::from).flatten() {
            Ok(results) => results,
            Err(error) => return failed(error.to_string()),
        };
        for (backup, copied) in results {
            match copied {
                Err(UploadError::Stopped) => {}
                Err(error) => failed(error.to_string()),
                Ok(copied) => {
                    if copied.copy.backup != backup {
                        tracing::warn!(
                            backup,
                            "the last backup taken before etcd was reset or restored is corrupt; \
                             uploaded an earlier backup instead. Check the backup disk"
                        );
                    }
                    tracing::info!(
                        backup = copied.copy.backup,
                        sent_bytes = copied.sent_bytes,
                        expires = %copied.expires,
                        "uploaded a backup taken before etcd was reset or restored"
                    );
                    self.update_state(|state| state.sent_bytes += copied.sent_bytes);
                }
            }
        }
    }

    fn update_state(&self, change: impl FnOnce(&mut OffsiteState)) {
        self.state.update_offsite(|state| {
            if let Some(state) = state {
                change(state);
            }
        });
    }

    fn due_action(&self, plan: &UploadPlan) -> Option<DueAction> {
        let now = Timestamp::now();
        let status = self.state.status(now);
        self.update_state(|state| state.update_pending(&status.inventory));
        let newest = status.inventory.entries.first();
        let started_at = newest.map(|backup| backup.record.started_at);
        let newest = newest.and_then(|backup| parse_backup_time(&backup.name));
        let state = status.offsite.map(|(state, _)| state);
        let listed_at = state.as_ref().and_then(|state| state.checked.listed_at);
        let copied = state.and_then(|state| state.last);
        let outdated = self.state.outdated_upload.borrow().clone();
        let is_outdated = copied
            .as_ref()
            .is_some_and(|copied| Some(&copied.name) == outdated.as_ref());
        let copied_at = copied.as_ref().map(|copied| copied.copied_at);
        let copied = copied.and_then(|copied| parse_backup_time(&copied.name));
        let newest = newest.filter(|_| self.state.is_active())?;
        if status
            .recovery_points
            .changes
            .is_some_and(|changes| changes.needs_backup_upload)
            && (copied != Some(newest)
                || listed_at.is_none_or(|at| now.duration_since(at).abs() >= MIN_CHECK_INTERVAL))
        {
            return Some(DueAction::Upload);
        }
        // If the clock was ever ahead, backup names stay ahead until real time catches up.
        let (newest, copied) = match started_at {
            Some(started_at) if newest.duration_since(started_at) > MAX_NAME_SKEW => {
                (started_at, copied_at)
            }
            _ => (newest, copied),
        };
        DueAction::select(
            is_outdated || is_due(&plan.schedule, newest, copied, now),
            listed_at,
            now,
        )
    }

    fn record_success(&self, report: NodeUploadReport, plan: &UploadPlan) {
        let copied = report.outcome;
        for warning in report.warnings {
            tracing::warn!("{warning}");
        }
        let checked = check_status(&copied.health);
        let Some(key) = OffsiteObjectKey::parse_relative(&copied.copy.manifest) else {
            return;
        };
        // If the backup already existed, this was only a check and nothing was missing.
        let is_new = !copied.existed;
        let sent_bytes = is_new.then_some(copied.sent_bytes);
        let last = uploaded_backup(copied.copy, &key, sent_bytes);
        if is_new {
            tracing::info!(
                backup = last.name,
                place = %plan.url,
                sent_bytes = copied.sent_bytes,
                sent_objects = copied.sent_objects,
                expires = %last.expires_at,
                "off-site backup uploaded"
            );
        }
        self.update_state(|state| {
            if state.checked.problem != checked.problem
                && let Some(problem) = &checked.problem
            {
                tracing::warn!("{problem}");
            }
            if is_new || state.last.as_ref().is_none_or(|old| old.name != last.name) {
                state.last = Some(last);
            }
            if is_new {
                state.pending_since = None;
            }
            state.signer = report.signer;
            state.decrypted_at = report.decrypted_at;
            state.checked = checked;
            state.problem = None;
            state.successes += u64::from(is_new);
            state.sent_bytes += copied.sent_bytes;
        });
    }

    /// Reports a failure and returns the retry delay.
    fn record_failure(&self, failure: UploadFailure, failures: u32, plan: &UploadPlan) -> Duration {
        let UploadFailure { problem, last } = failure;
        let uploads = &plan.schedule;
        let period = uploads.schedule.period(Timestamp::now(), &uploads.zone);
        let retry = retry_delay(failures, period.unwrap_or(POLL_INTERVAL));
        tracing::error!(
            failures,
            retry_s = retry.as_secs(),
            "off-site upload failed: {problem}; local backups are not affected"
        );
        self.update_state(|state| {
            state.problem = Some(problem);
            state.failures += 1;
            if let Some(last) = last {
                state.last = Some(*last);
            }
        });
        retry
    }
}

/// A failed upload, along with the last backup that was uploaded successfully.
struct UploadFailure {
    problem: String,
    last: Option<Box<UploadedBackup>>,
}

fn node_uploads<'n>(
    plan: &UploadPlan,
    backup_path: &'n Path,
    recipients: Option<&'n AgeRecipients>,
) -> NodeUploader<'n> {
    NodeUploader {
        backup_path,
        recipients,
        keep: plan.keep,
    }
}

/// Reads the last uploaded backup and the health of all off-site backups from the state on disk.
fn load_last_upload(
    plan: &UploadPlan,
    backup_path: &Path,
) -> Option<(UploadedBackup, OffsiteHealth)> {
    let (last, key, health) = node_uploads(plan, backup_path, None).last_upload(&plan.url)?;
    Some((uploaded_backup(last, &key, None), health))
}

fn check_status(health: &OffsiteHealth) -> OffsiteCheckStatus {
    OffsiteCheckStatus {
        listed_at: health.listed_at,
        read_at: health.read_at,
        lost: health.lost.len() as u64,
        problem: health.problem(Timestamp::now()),
        other_server: health.other_server.clone(),
        recovery_point: health.recovery_point,
    }
}

/// Performs the due upload or check, and records it in the logbook.
fn run_and_log(
    due: DueAction,
    plan: &UploadPlan,
    backup_path: &Path,
    monitor: &UploadMonitor,
) -> Result<NodeUploadReport, UploadFailure> {
    let copied = with_store(plan, backup_path, |node, store| match due {
        DueAction::Upload => node.upload_latest(store, monitor),
        DueAction::Check => node.check_and_repair(store, monitor),
    });
    let copied = copied.map_err(|error| error.to_string());
    // A canceled upload is not a failure.
    if copied.is_ok() || !monitor.must_end() {
        let copied = copied.as_ref().map_err(String::as_str);
        if let Some(problem) = log_upload(backup_path, &plan.url.to_string(), copied) {
            tracing::warn!("{problem}");
        }
    }
    // An older backup may have been uploaded in place of a corrupt one.
    copied.map_err(|problem| {
        let last = load_last_upload(plan, backup_path).map(|(last, _)| Box::new(last));
        UploadFailure { problem, last }
    })
}

/// Runs `work` on the plan's store. Rereads the keys and credentials, which may have changed.
fn with_store<T, E: Into<BoxError>>(
    plan: &UploadPlan,
    backup_path: &Path,
    work: impl FnOnce(&NodeUploader<'_>, &dyn Store) -> Result<T, E>,
) -> Result<T, BoxError> {
    let recipients = plan.keys.recipients()?;
    let store = plan.url.open(&plan.store)?;
    work(&node_uploads(plan, backup_path, Some(&recipients)), &*store).map_err(Into::into)
}

fn uploaded_backup(
    last: LastUpload,
    key: &OffsiteObjectKey,
    sent_bytes: Option<u64>,
) -> UploadedBackup {
    UploadedBackup {
        name: last.backup,
        revision: last.revision,
        copied_at: last.copied_at,
        expires_at: key.expires,
        sent_bytes,
        lineage: format!("{:016x}", key.lineage.id.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daily_check_does_not_trigger_upload() {
        let now: Timestamp = "2026-12-22T00:00:00Z".parse().unwrap();
        let yesterday = Some(now - SignedDuration::from_hours(24));
        assert_eq!(
            DueAction::select(false, yesterday, now),
            Some(DueAction::Check)
        );
        assert_eq!(
            DueAction::select(true, yesterday, now),
            Some(DueAction::Upload)
        );
        assert_eq!(DueAction::select(false, Some(now), now), None);
        assert_eq!(DueAction::select(false, None, now), None);
    }
}
