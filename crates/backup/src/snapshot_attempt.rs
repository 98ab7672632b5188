//! Writes a snapshot from the run's source into the staging directory, and verifies it.

use crate::error::{BackupRunError, Result, abandon_copy};
use crate::events::BackupRunEvent;
use crate::finalize_backup::{StagingPaths, StepTimings, VerifiedSnapshot};
use crate::persistent_state::PersistentRunState;
use crate::reclaim_space::SpaceGuard;
use crate::resource_sizes::ResourceCounter;
use crate::run_context::{BackupRunner, RunContext};
use crate::settings::BackupRunSettings;
use crate::snapshot_source::CapturedSnapshot;
use crate::snapshot_source::db_file::CopiedFile;
use crate::snapshot_source::file_mismatch::record_mismatch;
use crate::snapshot_source::selection::Source;
use crate::snapshot_source::stream::StreamSource;
use crate::snapshot_writer::{InitialContent, SnapshotWriter};
use crate::verify::{DailyHashCheck, evict_from_page_cache, read_back_and_check};
use disk::progress::{RateLimitingMonitor, SharedMonitor};
use policy::metadata::{Level, SnapshotSource};
use policy::source_selection::{SourceSetting, StreamReason};
use repository::logbook::file::Logbook;
use std::sync::Arc;

#[derive(Clone, Copy)]
pub(crate) struct SnapshotAttempt<'m> {
    pub(crate) settings: &'m BackupRunSettings,
    pub(crate) context: &'m RunContext,
    pub(crate) files: &'m StagingPaths,
    pub(crate) initial: &'m InitialContent,
    pub(crate) sequence: u64,
    pub(crate) space: &'m SpaceGuard,
}

impl BackupRunner {
    /// Takes and verifies a snapshot. Only a streamed one can show that the member is at fault, so a
    /// copy with any flaw is abandoned.
    pub(crate) async fn attempt_snapshot(
        &self,
        attempt: &SnapshotAttempt<'_>,
    ) -> Result<VerifiedSnapshot> {
        let result = self.take_and_verify(attempt).await;
        if matches!(attempt.context.source, Source::Stream(_)) {
            return result;
        }
        let flaw = match &result {
            Ok(VerifiedSnapshot { checked, .. }) => checked
                .incomplete
                .clone()
                .or(checked.not_restorable.clone()),
            Err(BackupRunError::Damaged { first, .. }) => Some(first.clone()),
            Err(BackupRunError::Check(error)) => Some(error.to_string()),
            Err(BackupRunError::HashMismatch {
                found,
                expected,
                revision,
            }) => {
                let detail = format!(
                    "at revision {revision}, HashKV is {found:08x} for the copy and {expected:08x} for the member"
                );
                let lock = attempt.context.lock.clone();
                return self
                    .watch_disk("recording a mismatch", move |_| {
                        record_mismatch(&lock, &detail)?;
                        // Comparing the stream too shows whether the copy or the member is wrong.
                        PersistentRunState::update(&lock, |state| state.compared.clear())?;
                        Err(abandon_copy(StreamReason::Disabled, detail))
                    })
                    .await;
            }
            Err(_) => None,
        };
        flaw.map_or(result, |flaw| {
            Err(abandon_copy(StreamReason::Unverified, flaw))
        })
    }

    async fn take(
        &self,
        attempt: &SnapshotAttempt<'_>,
        took: &mut StepTimings,
    ) -> Result<(CapturedSnapshot, Option<CopiedFile>)> {
        let context = attempt.context;
        let (path, initial, space) = (
            attempt.files.snapshot.clone(),
            attempt.initial.clone(),
            attempt.space.clone(),
        );
        let expected_bytes = context.status.db_bytes;
        if let Source::File(file) = &context.source {
            let file = file.clone();
            let copy = move |monitor: &SharedMonitor| {
                file.copy(
                    SnapshotWriter::create(&path, expected_bytes, initial, space)?,
                    &**monitor,
                )
            };
            let (captured, copied) = self.watch_disk("copying the database", copy).await?;
            return Ok((captured, Some(copied)));
        }
        // The end of this step is the time of the snapshot.
        took.end("ask");
        let source = StreamSource {
            member: &context.member,
            expected_bytes,
            defragmentation: &context.defragmentation,
        };
        Ok((
            source
                .take(&self.disk, &path, initial, &space, &self.monitor)
                .await?,
            None,
        ))
    }

    async fn take_and_verify(&self, attempt: &SnapshotAttempt<'_>) -> Result<VerifiedSnapshot> {
        let SnapshotAttempt {
            settings,
            context,
            files,
            sequence,
            ..
        } = *attempt;
        let disk = &self.disk;
        let mut took = context.start.took.clone();
        let mut warnings = context.warnings.clone();
        let (source, source_reason) = match (&context.source, settings.source) {
            (Source::Stream(reason), _) => (SnapshotSource::Stream, reason.to_string()),
            (Source::File(_), SourceSetting::File) => {
                (SnapshotSource::File, StreamReason::Requested.to_string())
            }
            (Source::File(_), _) => (SnapshotSource::File, "the default".into()),
        };
        let (captured, copied) = self.take(attempt, &mut took).await?;
        took.end(source.name());
        if let Some(problem) = &captured.written.reuse_error {
            (self.on_event)(BackupRunEvent::IncrementalFailed(problem.clone()));
        }
        if let Some(shared) = &captured.written.shared
            && let Some(problem) = shared.damage.clone()
        {
            let name = shared.base_name.clone();
            (self.on_event)(BackupRunEvent::DamagedBase { name, problem });
        }

        let throttled: SharedMonitor = Arc::new(RateLimitingMonitor::new(
            self.monitor.clone(),
            settings.max_bytes_per_s,
        ));
        let (path, written) = (files.snapshot.clone(), captured.written.clone());
        let data_bytes = captured.data_bytes;
        let check = move |monitor: &SharedMonitor| {
            read_back_and_check(&path, data_bytes, &written, copied.as_ref(), monitor)
        };
        let checking = disk.run_with_progress("reading back the snapshot", &throttled, check);
        let checked = checking.await??;
        let summary = &checked.summary;
        let is_complete = checked.incomplete.is_none() && checked.not_restorable.is_none();
        if let Some(agreed) = context.start.agreed
            && summary.current_revision < agreed
        {
            return Err(BackupRunError::Behind {
                found: summary.current_revision,
                agreed,
            });
        }
        took.end("verify");

        let comparison = DailyHashCheck {
            disk,
            repository: &context.lock,
            member: &context.member,
            status: &context.status,
            peers: &context.peers,
            snapshot: &files.snapshot,
            data_bytes,
            summary,
            // An incomplete snapshot is certain to differ.
            is_eligible: is_complete && !context.expects_copy,
            now: context.start.at,
            monitor: &throttled,
        };
        let compared = comparison.run().await?;
        if checked.incomplete.is_none() {
            let counter = ResourceCounter {
                logbook: Logbook::for_repository(&self.repository),
                snapshot: files.snapshot.clone(),
                data_bytes,
                summary: summary.clone(),
                now: context.start.at,
            };
            if let Some(problem) = counter.run(disk, &throttled).await {
                (self.on_event)(BackupRunEvent::LogbookFailed(problem));
            }
        }
        let snapshot = files.snapshot.clone();
        let evict = move || evict_from_page_cache(&snapshot);
        disk.run("finishing verification", evict).await?;
        warnings.extend(compared.warning);
        let mut verified = vec![Level::Trailer, Level::Structure];
        if is_complete {
            verified.push(Level::Content);
        }
        if compared.is_equal {
            verified.push(Level::Member);
            took.end("member");
        }
        Ok(VerifiedSnapshot {
            sequence,
            source,
            source_reason,
            status: context.status.clone(),
            peers: context.peers.clone(),
            linearized: context.start.agreed.is_some(),
            started_at: context.start.at,
            captured,
            checked,
            verified,
            compared_at: compared.at,
            warnings,
            took,
        })
    }
}
