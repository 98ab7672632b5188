//! Records the outcome of each backup run in the logbook.

use super::error::{BackupRunError, Result};
use super::events::BackupRunEvent;
use super::runner::{BackupRunner, PublishedBackup};
use super::settings::BackupRunSettings;
use policy::failure_reason::FailureReason;
use policy::metadata::BackupMetadata;
use policy::retention::tiers::RetentionConfig;
use repository::logbook::LogbookEvent;
use repository::logbook::event::{
    BackupEvent, FailureEvent, IncarnationCause, NewIncarnation, truncate_problem,
};
use repository::logbook::file::Logbook;
use std::sync::{Arc, Mutex, PoisonError};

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
        let began_again = Arc::new(Mutex::new(None));
        let (noticed, on_event) = (began_again.clone(), self.on_event.clone());
        let listened = BackupRunner {
            on_event: Arc::new(move |event| {
                if let Some(because) = new_incarnation_cause(&event) {
                    *noticed.lock().unwrap_or_else(PoisonError::into_inner) = Some(because);
                }
                on_event(event);
            }),
            ..self.clone()
        };
        let made = listened.run_with_retry(settings, keep).await;
        let because = *began_again.lock().unwrap_or_else(PoisonError::into_inner);
        match &made {
            Ok(finished) => {
                self.write_logbook_event(backup_event(finished, settings), because)
                    .await
            }
            Err(error) if is_failure(error) => {
                let failure = FailureEvent {
                    reason: error.reason().name().into(),
                    problem: truncate_problem(&error.to_string()),
                };
                self.write_logbook_event(LogbookEvent::Failure(failure), None)
                    .await;
            }
            Err(_) => {}
        }
        made
    }

    async fn write_logbook_event(&self, event: LogbookEvent, because: Option<IncarnationCause>) {
        let (logbook, now) = (Logbook::for_repository(&self.repository), (self.now)());
        let writing = move || {
            logbook.write_or_warn(now, |end| {
                let mut events = Vec::new();
                if let LogbookEvent::Backup(backup) = &event {
                    events.extend(because.map(|because| incarnation_event(because, backup)));
                    let before = end.last_backup.as_ref();
                    let versions = before.map(|before| backup.version_changes(before));
                    events.extend(versions.into_iter().flatten().map(LogbookEvent::Version));
                }
                events.push(event);
                events
            })
        };
        // A hung disk is reported by this run or the next one.
        if let Ok(Some(problem)) = self.disk.run("writing the logbook", writing).await {
            (self.on_event)(BackupRunEvent::LogbookFailed(problem));
        }
    }
}

/// Returns the cause if `event` shows that etcd was reset, restored or recreated.
fn new_incarnation_cause(event: &BackupRunEvent) -> Option<IncarnationCause> {
    match event {
        BackupRunEvent::ClusterChanged { .. } => Some(IncarnationCause::OtherCluster),
        BackupRunEvent::RevisionFell { .. } => Some(IncarnationCause::RevisionFell),
        BackupRunEvent::OtherData { .. } => Some(IncarnationCause::OtherData),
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

fn incarnation_event(because: IncarnationCause, backup: &BackupEvent) -> LogbookEvent {
    LogbookEvent::Life(NewIncarnation {
        because,
        revision: backup.revision,
        cluster_id: backup.cluster_id.clone(),
    })
}

fn backup_event(finished: &PublishedBackup, settings: &BackupRunSettings) -> LogbookEvent {
    let name = finished.path.file_name().unwrap_or_default();
    let record: &BackupMetadata = &finished.record;
    let took = record.finished_at.duration_since(record.started_at);
    LogbookEvent::Backup(BackupEvent {
        name: name.to_string_lossy().into_owned(),
        took_ms: u64::try_from(took.as_millis()).unwrap_or_default(),
        bytes: record.snapshot.size_bytes,
        written_bytes: record.written_on_disk_bytes(),
        revision: record.snapshot.revision,
        keys: record.snapshot.total_keys,
        cluster_id: record.member.cluster_id.clone(),
        life: record.life.clone(),
        etcd: truncate_problem(&record.member.etcd_version),
        program: env!("CARGO_PKG_VERSION").into(),
        kubernetes: settings.kubernetes.as_deref().map(truncate_problem),
    })
}
