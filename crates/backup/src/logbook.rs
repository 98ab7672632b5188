//! Records the outcome of each backup run in the logbook.

use crate::error::{BackupRunError, Result};
use crate::events::BackupRunEvent;
use crate::run_context::BackupRunner;
use crate::runner::PublishedBackup;
use crate::settings::BackupRunSettings;
use policy::failure_reason::FailureReason;
use policy::retention::tiers::RetentionConfig;
use repository::logbook::LogbookEvent;
use repository::logbook::event::{
    BackupFailureEvent, BackupSuccessEvent, NewIncarnationCause, NewIncarnationEvent,
    truncate_problem,
};
use repository::logbook::file::Logbook;
use std::sync::{Arc, OnceLock};

impl BackupRunner {
    /// Takes a backup, then prunes older backups of the same origin according to `keep`. An
    /// incomplete backup is retained as unverified, and the run is retried once.
    ///
    /// After any other failure, partial files are removed by this run or the next one.
    pub async fn run(
        &self,
        settings: &BackupRunSettings,
        keep: RetentionConfig,
    ) -> Result<PublishedBackup> {
        let detected_cause = Arc::new(OnceLock::new());
        let (cause_slot, on_event) = (detected_cause.clone(), self.on_event.clone());
        let runner = BackupRunner {
            on_event: Arc::new(move |event| {
                if let Some(cause) = new_incarnation_cause(&event) {
                    // A run publishes at most one verified backup, so there is only one cause.
                    let _ = cause_slot.set(cause);
                }
                on_event(event);
            }),
            ..self.clone()
        };
        let result = runner.run_with_retry(settings, keep).await;
        let cause = detected_cause.get().copied();
        match &result {
            Ok(published) => {
                self.write_logbook_event(backup_event(published, settings), cause)
                    .await
            }
            Err(error) if is_failure(error) => {
                let failure = BackupFailureEvent {
                    reason: error.reason().name().into(),
                    problem: truncate_problem(&error.to_string()),
                };
                self.write_logbook_event(LogbookEvent::Failure(failure), None)
                    .await;
            }
            Err(_) => {}
        }
        result
    }

    async fn write_logbook_event(&self, event: LogbookEvent, cause: Option<NewIncarnationCause>) {
        let (logbook, now) = (Logbook::for_repository(&self.repository), (self.now)());
        let write = move || {
            logbook.write_or_warn(now, |tail| {
                let mut events = Vec::new();
                if let LogbookEvent::Backup(backup) = &event {
                    events.extend(cause.map(|cause| incarnation_event(cause, backup)));
                    let previous = tail.last_backup.as_ref();
                    let versions = previous.map(|previous| backup.version_changes(previous));
                    events.extend(versions.into_iter().flatten().map(LogbookEvent::Version));
                }
                events.push(event);
                events
            })
        };
        // A hung disk is reported by this run or the next one.
        if let Ok(Some(problem)) = self.disk.run("writing the logbook", write).await {
            (self.on_event)(BackupRunEvent::LogbookFailed(problem));
        }
    }
}

/// Returns the cause if `event` shows that etcd was reset, restored or recreated.
fn new_incarnation_cause(event: &BackupRunEvent) -> Option<NewIncarnationCause> {
    match event {
        BackupRunEvent::ClusterChanged { .. } => Some(NewIncarnationCause::OtherCluster),
        BackupRunEvent::RevisionDecreased { .. } => Some(NewIncarnationCause::RevisionFell),
        BackupRunEvent::DataDiverged { .. } => Some(NewIncarnationCause::OtherData),
        _ => None,
    }
}

/// Excludes stops and lock conflicts: a run that waits for another one retries constantly.
fn is_failure(error: &BackupRunError) -> bool {
    !matches!(
        error.reason(),
        FailureReason::Stopped | FailureReason::Locked
    )
}

fn incarnation_event(cause: NewIncarnationCause, backup: &BackupSuccessEvent) -> LogbookEvent {
    LogbookEvent::Life(NewIncarnationEvent {
        because: cause,
        revision: backup.revision,
        cluster_id: backup.cluster_id.clone(),
    })
}

fn backup_event(published: &PublishedBackup, settings: &BackupRunSettings) -> LogbookEvent {
    let name = published.path.file_name().unwrap_or_default();
    let record = &published.record;
    let took = record.finished_at.duration_since(record.started_at);
    LogbookEvent::Backup(BackupSuccessEvent {
        name: name.to_string_lossy().into_owned(),
        took_ms: u64::try_from(took.as_millis()).unwrap_or_default(),
        bytes: record.snapshot.size_bytes,
        written_bytes: record.written_on_disk_bytes(),
        revision: record.snapshot.revision,
        keys: record.snapshot.total_keys,
        cluster_id: record.member.cluster_id.clone(),
        incarnation: record.incarnation.clone(),
        etcd: truncate_problem(&record.member.etcd_version),
        program: env!("CARGO_PKG_VERSION").into(),
        kubernetes: settings.kubernetes.as_deref().map(truncate_problem),
    })
}
