//! Records the outcome of each backup run in the logbook.

use super::error::RunError;
use super::events::RunEvent;
use super::runner::{Finished, Runner};
use super::settings::RunSettings;
use policy::failure_reason::Reason;
use policy::metadata::Record;
use policy::retention::tiers::Keep;
use repository::logbook::Event;
use repository::logbook::event::{Backup, Because, Failure, NewIncarnation, short};
use repository::logbook::file::Logbook;
use std::sync::{Arc, Mutex, PoisonError};

impl Runner {
    /// Takes a backup, then prunes older backups of the same origin according to `keep`. An
    /// incomplete backup is retained as unverified, and the run is retried once.
    ///
    /// After any other failure, partial files are removed by this run or the next one.
    pub async fn run(&self, settings: &RunSettings, keep: Keep) -> Result<Finished, RunError> {
        let began_again = Arc::new(Mutex::new(None));
        let (noticed, on_event) = (began_again.clone(), self.on_event.clone());
        let listened = Runner {
            on_event: Arc::new(move |event| {
                if let Some(because) = because(&event) {
                    *noticed.lock().unwrap_or_else(PoisonError::into_inner) = Some(because);
                }
                on_event(event);
            }),
            ..self.clone()
        };
        let made = listened.make_backup(settings, keep).await;
        let because = *began_again.lock().unwrap_or_else(PoisonError::into_inner);
        match &made {
            Ok(finished) => self.log(backup(finished, settings), because).await,
            Err(error) if is_failure(error) => {
                let failure = Failure {
                    reason: error.reason().name().into(),
                    problem: short(&error.to_string()),
                };
                self.log(Event::Failure(failure), None).await;
            }
            Err(_) => {}
        }
        made
    }

    async fn log(&self, event: Event, because: Option<Because>) {
        let (logbook, now) = (Logbook::of(&self.repository), (self.now)());
        let writing = move || {
            logbook.note(now, |end| {
                let mut events = Vec::new();
                if let Event::Backup(backup) = &event {
                    events.extend(because.map(|because| life(because, backup)));
                    let before = end.last_backup.as_ref();
                    let versions = before.map(|before| backup.new_versions(before));
                    events.extend(versions.into_iter().flatten().map(Event::Version));
                }
                events.push(event);
                events
            })
        };
        // A hung disk is reported by this run or the next one.
        if let Ok(Some(problem)) = self.disk.run("writing the logbook", writing).await {
            (self.on_event)(RunEvent::LogbookFailed(problem));
        }
    }
}

/// Returns the cause if `event` shows that etcd was reset, restored or recreated.
fn because(event: &RunEvent) -> Option<Because> {
    match event {
        RunEvent::ClusterChanged { .. } => Some(Because::OtherCluster),
        RunEvent::RevisionFell { .. } => Some(Because::RevisionFell),
        RunEvent::OtherData { .. } => Some(Because::OtherData),
        _ => None,
    }
}

/// Excludes stops and lock conflicts: a run that waits for another one retries constantly.
fn is_failure(error: &RunError) -> bool {
    !matches!(error.reason(), Reason::Stopped | Reason::Locked)
}

fn life(because: Because, backup: &Backup) -> Event {
    Event::Life(NewIncarnation {
        because,
        revision: backup.revision,
        cluster_id: backup.cluster_id.clone(),
    })
}

fn backup(finished: &Finished, settings: &RunSettings) -> Event {
    let name = finished.path.file_name().unwrap_or_default();
    let record: &Record = &finished.record;
    let took = record.finished_at.duration_since(record.started_at);
    Event::Backup(Backup {
        name: name.to_string_lossy().into_owned(),
        took_ms: u64::try_from(took.as_millis()).unwrap_or_default(),
        bytes: record.snapshot.size_bytes,
        written_bytes: record.written_on_disk_bytes(),
        revision: record.snapshot.revision,
        keys: record.snapshot.total_keys,
        cluster_id: record.member.cluster_id.clone(),
        life: record.life.clone(),
        etcd: short(&record.member.etcd_version),
        program: env!("CARGO_PKG_VERSION").into(),
        kubernetes: settings.kubernetes.as_deref().map(short),
    })
}
