//! Runs continuous off-site backup on its own thread, so that neither a backup's upload nor an
//! unresponsive store holds up anything else.

use crate::state::ServerState;
use crate::state::recovery_points::{ChangeUploads, CheckedLog, WorstAge};
use crate::tasks::unscheduled_backups::MIN_BACKUP_INTERVAL;
use crate::upload::config::{UploadMode, UploadPlan};
use jiff::{SignedDuration, Timestamp};
use offsite::changes::upload::{ChangeUploader, LocalChanges};
use offsite::encryption::AgeRecipients;
use offsite::store::Store;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::watch;

/// How often the credentials and keys are reread while uploads work.
const REOPEN_INTERVAL: Duration = Duration::from_secs(5 * 60);
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Follows the upload configuration for as long as the server runs.
pub(crate) async fn run(mut config: watch::Receiver<UploadMode>, state: Arc<ServerState>) {
    loop {
        let enabled = match &*config.borrow_and_update() {
            UploadMode::Enabled(plan) => plan.changes.map(|interval| (plan.clone(), interval)),
            _ => None,
        };
        state.update_recovery_points(|points| {
            if points.changes.is_some() != enabled.is_some() {
                points.worst_offsite = WorstAge::default();
                points.measured_since = points.measured_since.map(|_| Timestamp::now());
            }
            points.offsite = None;
            points.changes = enabled.as_ref().map(|(_, interval)| ChangeUploads {
                interval: *interval,
                ..ChangeUploads::default()
            });
        });
        let (state, own_config, runtime) = (state.clone(), config.clone(), Handle::current());
        let thread = tokio::task::spawn_blocking(move || {
            let Some((plan, interval)) = enabled else {
                return;
            };
            let interval = SignedDuration::try_from(interval).unwrap_or_default();
            let uploader = ChangeUploader::new(state.repository(), interval);
            ChangeTask {
                plan,
                state,
                config: own_config,
                uploader,
                destination: None,
                backups_requested_at: [None; 2],
                newest_at_request: None,
            }
            .run(&runtime);
        });
        // A thread that is stuck on the previous destination is left behind, and reports nothing.
        tokio::select! {
            Ok(()) = config.changed() => {}
            Err(Ok(panic)) = async { thread.await.map_err(tokio::task::JoinError::try_into_panic) } => {
                std::panic::resume_unwind(panic)
            }
            else => return,
        }
    }
}

struct ChangeTask {
    plan: Arc<UploadPlan>,
    state: Arc<ServerState>,
    config: watch::Receiver<UploadMode>,
    uploader: ChangeUploader,
    destination: Option<(Box<dyn Store + Send>, AgeRecipients, Instant)>,
    /// The last two requests, oldest first. A restore needs one backup immediately, and another
    /// after the first write, which is the first change that a backup can be matched with.
    backups_requested_at: [Option<Instant>; 2],
    /// When the newest backup had finished at the time of the last request.
    newest_at_request: Option<Timestamp>,
}

impl ChangeTask {
    fn is_replaced(&self) -> bool {
        self.config.has_changed().unwrap_or(false)
    }

    fn run(mut self, runtime: &Handle) {
        let mut updates = self.state.checked_log.subscribe();
        let mut rejections = self.state.log_rejections.subscribe();
        while !self.is_replaced() {
            if rejections.borrow_and_update().has_changed() {
                self.uploader.abandon_chain();
            }
            let checked = updates.borrow_and_update().clone();
            if let Some(checked) = checked {
                let losses = self.uploader.status.losses;
                let result = self.step(&checked).map_err(|error| error.to_string());
                if self.is_replaced() {
                    return;
                }
                if self.uploader.status.losses > losses {
                    tracing::warn!(
                        "recent uploads are missing from {}; uploading them again. \
                         Check who deletes objects there",
                        self.plan.url
                    );
                }
                self.report(&checked, &result);
                match result {
                    Ok(true) => continue,
                    Ok(false) => {}
                    Err(_) => std::thread::sleep(RETRY_DELAY),
                }
            }
            let _ = runtime.block_on(updates.changed());
        }
    }

    fn step(
        &mut self,
        (progress, backup, _): &CheckedLog,
    ) -> Result<bool, Box<dyn std::error::Error>> {
        let open = self
            .destination
            .take()
            .filter(|(_, _, at)| at.elapsed() < REOPEN_INTERVAL);
        let (store, recipients, opened_at) = match open {
            // A new backup may be encrypted for new keys.
            Some((store, _, at)) if self.uploader.status.required_backup.is_some() => {
                (store, self.plan.keys.recipients()?, at)
            }
            Some(open) => open,
            None => (
                self.plan.url.open(&self.plan.store)?,
                self.plan.keys.recipients()?,
                Instant::now(),
            ),
        };
        let local = LocalChanges {
            incarnation: progress.incarnation,
            checkpoint: progress.checkpoint,
            backup: backup
                .as_ref()
                .map(|backup| (&*backup.name, &backup.record)),
        };
        let has_worked = self
            .uploader
            .step(&*store, &recipients, &local, Timestamp::now())?;
        self.destination = Some((store, recipients, opened_at));
        Ok(has_worked)
    }

    fn report(&mut self, checked: &CheckedLog, result: &Result<bool, String>) {
        let needs_backup_upload = self.request_backup(checked);
        let (status, has_quorum) = (&self.uploader.status, checked.0.checkpoint.is_some());
        self.state.update_recovery_points(|points| {
            let (now, Some(changes)) = (Timestamp::now(), &mut points.changes) else {
                return;
            };
            match result {
                Err(problem) => {
                    changes.failures += 1;
                    if changes.problem.replace(problem.clone()).is_none() {
                        tracing::error!(
                            "cannot upload changes: {problem}; retrying \
                             (local backups are not affected)"
                        );
                    }
                }
                Ok(false) if changes.problem.take().is_some() => {
                    tracing::info!("change uploads have recovered")
                }
                Ok(_) => {}
            }
            if changes.is_uploading != status.is_uploading {
                tracing::info!(
                    "{} uploading changes to {}",
                    if status.is_uploading {
                        "started"
                    } else {
                        "stopped"
                    },
                    self.plan.url
                );
            }
            if needs_backup_upload && !changes.needs_backup_upload {
                self.state.upload_requests.notify_one();
            }
            (changes.is_uploading, changes.needs_backup_upload) =
                (status.is_uploading, needs_backup_upload);
            (changes.sent_objects, changes.sent_bytes) = (status.sent_objects, status.sent_bytes);
            changes.complete = status.point.complete.filter(|at| *at <= now);
            points.offsite = status.point.urgent.filter(|at| *at <= now);
            // Only the uploader knows the cluster's recovery point.
            let of_cluster = points.offsite.max(status.peers_point);
            points.worst_offsite.track(
                of_cluster.filter(|_| status.is_uploading && has_quorum),
                now,
            );
        });
    }

    /// Requests a backup if the chain needs one. Returns whether one exists and can be uploaded.
    fn request_backup(&mut self, (progress, base, considered): &CheckedLog) -> bool {
        let Some(required) = self.uploader.status.required_backup else {
            return false;
        };
        if base
            .as_ref()
            .is_some_and(|base| base.record.snapshot.reached_revision() >= required)
        {
            return true;
        }
        // A backup that is newer than the checkpoint has not been compared with the log yet.
        let newest = self
            .state
            .newest_backup()
            .map(|newest| newest.record.finished_at);
        let is_settled = newest == *considered
            && newest < progress.checkpoint.map(|checkpoint| checkpoint.at)
            && self.state.write_lock.try_lock().is_ok();
        let [earlier, last] = self.backups_requested_at;
        let limiting = if newest == self.newest_at_request {
            last
        } else {
            earlier
        };
        if is_settled && limiting.is_none_or(|at| at.elapsed() >= MIN_BACKUP_INTERVAL) {
            tracing::info!(
                "no off-site backup can be rolled forward to the newest changes; \
                 requesting a new backup"
            );
            self.backups_requested_at = [last, Some(Instant::now())];
            self.newest_at_request = newest;
            self.state.requests.send_modify(|number| *number += 1);
        }
        false
    }
}
