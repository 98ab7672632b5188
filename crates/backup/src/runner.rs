//! Runs the stages of a backup: free space, take the snapshot, verify it, publish it and prune.

use crate::error::{BackupRunError, Result};
use crate::events::{BackupRunEvent, detect_new_incarnation, prune_events};
use crate::finalize_backup::{
    StagingPaths, StepTimings, VerifiedSnapshot, write_backup_metadata, write_hashes_and_archive,
};
use crate::metadata_queries::MetadataQueries;
use crate::persistent_state::PersistentRunState;
use crate::reclaim_space::{SpaceGuard, SpaceReclaimer, incremental_needed_bytes, needed_bytes};
use crate::reflink_base::BaseSnapshot;
use crate::run_context::{BackupRunner, RunContext};
use crate::settings::BackupRunSettings;
use crate::snapshot_attempt::SnapshotAttempt;
use crate::snapshot_source::defrag_detector::DefragmentationDetector;
use crate::snapshot_writer::InitialContent;
use disk::progress::{ProgressMonitor, RateLimitingMonitor, SharedMonitor};
use policy::failure_reason::FailureReason;
use policy::metadata::BackupMetadata;
use policy::retention::tiers::{RetentionConfig, TieredRetentionSettings};
use policy::source_selection::{SourceSetting, StreamReason};
use repository::directory::{LockedRepository, StagingDir, supports_reflinks};
use repository::logbook::file::Logbook;
use repository::prune::{prune_after_backup, prune_flawed};
use restore::DB_FILE;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// btrfs commits every 30 s, and releases freed space by the second commit.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Debug, Clone)]
pub struct PublishedBackup {
    pub path: PathBuf,
    pub record: BackupMetadata,
}

struct RunDir {
    staging: StagingDir,
    sequence: u64,
    space: SpaceGuard,
}

impl BackupRunner {
    /// Takes a backup like `run`, but without recording the outcome in the logbook.
    pub(super) async fn run_with_retry(
        &self,
        settings: &BackupRunSettings,
        keep: RetentionConfig,
    ) -> Result<PublishedBackup> {
        match self.run_once(settings, keep).await {
            Err(error @ BackupRunError::Incomplete { .. }) => {
                (self.on_event)(BackupRunEvent::Incomplete(error.to_string()));
                self.run_once(settings, keep).await
            }
            result => result,
        }
    }

    async fn run_once(
        &self,
        settings: &BackupRunSettings,
        keep: RetentionConfig,
    ) -> Result<PublishedBackup> {
        let defragmentation = DefragmentationDetector::new(settings.data_dir.as_deref());
        self.wait_for_defragmentation(&defragmentation).await?;
        let this = self.clone();
        let lock = self
            .disk
            .run("reading the backup directory", move || this.prepare())
            .await??;
        let (staging, files, record) = self.stage_with_fallback(settings, &lock, keep).await?;
        let (this, limits) = (self.clone(), (keep, settings.reserve_bytes));
        let max_bytes_per_s = settings.max_bytes_per_s;
        let publish = move |monitor: &SharedMonitor| {
            let monitor = &RateLimitingMonitor::new(monitor.clone(), max_bytes_per_s);
            this.publish(staging, &files, record, &lock, limits, monitor)
        };
        let published = self.watch_disk("finalizing the backup", publish).await?;
        match BackupRunError::for_flawed_backup(&published.path, &published.record) {
            Some(error) => Err(error),
            None => Ok(published),
        }
    }

    /// Stages a backup, and starts over if the source fails in a way that another attempt avoids.
    async fn stage_with_fallback(
        &self,
        settings: &BackupRunSettings,
        lock: &Arc<LockedRepository>,
        keep: RetentionConfig,
    ) -> Result<(StagingDir, StagingPaths, BackupMetadata)> {
        let defragmentation = DefragmentationDetector::new(settings.data_dir.as_deref());
        let (took, mut fallback, mut may_restart) = (StepTimings::default(), None, true);
        loop {
            let attempt = async {
                let context = self.gather_context(settings, lock, fallback, &took).await?;
                let queries = MetadataQueries::spawn(settings, &context.status, &context.peers);
                let (staging, files, mut record) =
                    self.stage_backup(settings, context, keep).await?;
                let logbook = Logbook::for_repository(&self.repository);
                queries
                    .add_to_metadata(&mut record, &self.disk, logbook)
                    .await;
                Ok((staging, files, record))
            };
            match attempt.await {
                Err(BackupRunError::Defragmentation) => {}
                Err(BackupRunError::Member(_)) if defragmentation.is_running().await => {}
                Err(BackupRunError::CopyAbandoned { reason, detail }) => match reason {
                    StreamReason::Interrupted if std::mem::take(&mut may_restart) => {
                        (self.on_event)(BackupRunEvent::CopyRestarted)
                    }
                    StreamReason::Unreadable if settings.source == SourceSetting::File => {
                        let db = settings.data_dir.clone().unwrap_or_default().join(DB_FILE);
                        return Err(BackupRunError::UnusableFile {
                            db,
                            problem: detail,
                        });
                    }
                    _ => {
                        (self.on_event)(BackupRunEvent::Streaming { reason, detail });
                        fallback = Some(reason);
                    }
                },
                result => return result,
            }
        }
    }

    /// Locks and sweeps the repository.
    fn prepare(&self) -> Result<Arc<LockedRepository>> {
        let repository = &self.repository;
        let lock = Arc::new(repository.lock()?);
        let swept = lock.sweep()?;
        for name in swept.removed {
            (self.on_event)(BackupRunEvent::Swept(name));
        }
        for (name, error) in swept.stuck {
            let problem = error.to_string();
            (self.on_event)(BackupRunEvent::SweepFailed { name, problem });
        }
        Ok(lock)
    }

    /// Frees space and creates the staging directory.
    async fn create_run_dir(
        &self,
        settings: &BackupRunSettings,
        lock: &Arc<LockedRepository>,
        needed_bytes: u64,
        tiers: TieredRetentionSettings,
    ) -> Result<RunDir> {
        let origin = settings.origin.clone();
        let (this, lock, reserve_bytes) = (self.clone(), lock.clone(), settings.reserve_bytes);
        let prepare = move |monitor: &SharedMonitor| {
            let reserve_bytes = lock.space()?.reserve_bytes(reserve_bytes);
            let now = (this.now)();
            let reclaimer = SpaceReclaimer {
                repository: &lock,
                monitor,
                on_event: &*this.on_event,
                now,
                candidates: Default::default(),
            };
            let thinned_origin = PersistentRunState::thinned_origin(&lock, tiers, origin);
            let needed_bytes = needed_bytes.saturating_sub(lock.spare_bytes());
            if let Err(error) =
                reclaimer.ensure_free(needed_bytes, reserve_bytes, thinned_origin.as_deref())
            {
                // Without a backup to write, the spare file only takes space from etcd.
                let _ = lock.remove_spare();
                return Err(error);
            }
            let (staging, sequence) = lock.begin(now)?;
            let space = SpaceGuard {
                repository: this.repository.clone(),
                reserve_bytes,
            };
            Ok(RunDir {
                staging,
                sequence,
                space,
            })
        };
        self.watch_disk("freeing space", prepare).await
    }

    /// Frees space, takes and verifies a snapshot, and writes everything but the metadata.
    async fn stage_backup(
        &self,
        settings: &BackupRunSettings,
        context: RunContext,
        keep: RetentionConfig,
    ) -> Result<(StagingDir, StagingPaths, BackupMetadata)> {
        let full_bytes = needed_bytes(context.status.db_bytes);
        let initial = self
            .find_initial_content(settings, &context, full_bytes)
            .await?;
        let mut needed_bytes = match initial {
            InitialContent::Reflink(_) => incremental_needed_bytes(context.status.db_bytes),
            InitialContent::Empty | InitialContent::Spare => full_bytes,
        };
        loop {
            // The temporary file of a defragmentation must not cause backups to be removed.
            self.wait_for_defragmentation(&context.defragmentation)
                .await?;
            let free_bytes = self.free_bytes().await?;
            let run_dir = self
                .create_run_dir(settings, &context.lock, needed_bytes, keep.history)
                .await?;
            let files = StagingPaths::new(&run_dir.staging);
            let attempt = SnapshotAttempt {
                settings,
                context: &context,
                files: &files,
                initial: &initial,
                sequence: run_dir.sequence,
                space: &run_dir.space,
            };
            let error = match self.attempt_snapshot(&attempt).await {
                Ok(verified) => {
                    return self
                        .finish_staging(settings, context, run_dir, files, verified)
                        .await;
                }
                Err(error) => error,
            };
            if matches!(
                error,
                BackupRunError::CopyAbandoned { .. } | BackupRunError::Defragmentation
            ) {
                self.clear_for_next_attempt(&context.lock, run_dir.staging, files)
                    .await?;
                if matches!(initial, InitialContent::Reflink(_)) {
                    // Otherwise the next attempt could remove backups for space that is about to be released.
                    self.wait_until_free(free_bytes).await?;
                }
                return Err(error);
            }
            self.discard(run_dir.staging).await;
            // Retry with more space if more pages differed than expected, as after defragmentation.
            if error.reason() != FailureReason::InsufficientSpace || needed_bytes >= full_bytes {
                return Err(error);
            }
            needed_bytes = needed_bytes.saturating_mul(2).min(full_bytes);
            self.wait_until_free(free_bytes).await?;
        }
    }

    /// Removes a staging directory, but lets the next attempt overwrite its snapshot.
    async fn clear_for_next_attempt(
        &self,
        lock: &Arc<LockedRepository>,
        staging: StagingDir,
        files: StagingPaths,
    ) -> Result<()> {
        let lock = lock.clone();
        self.watch_disk("removing an unfinished backup", move |_| {
            if !supports_reflinks(lock.root()) {
                // If this fails, the next attempt starts with an empty file.
                let _ = lock.keep_as_spare(&files.snapshot);
            }
            staging.discard();
            Ok(())
        })
        .await
    }

    async fn free_bytes(&self) -> Result<u64> {
        let repository = self.repository.clone();
        let measure = move || repository.space().map(|space| space.free_bytes);
        Ok(self.disk.run("checking free space", measure).await??)
    }

    /// Waits for the filesystem to release the space of a discarded attempt. Space that is still
    /// missing after the timeout is assumed to be in use by others.
    async fn wait_until_free(&self, free_bytes: u64) -> Result<()> {
        let enough = free_bytes / 100 * 95;
        let deadline = Instant::now() + RECLAIM_TIMEOUT;
        while self.free_bytes().await? < enough && Instant::now() < deadline {
            self.pause().await?;
        }
        Ok(())
    }

    /// Removes a staging directory. If the disk hangs, the next run removes it.
    async fn discard(&self, staging: StagingDir) {
        let discard = move || staging.discard();
        let _ = self
            .disk
            .run("removing an unfinished backup", discard)
            .await;
    }

    async fn finish_staging(
        &self,
        settings: &BackupRunSettings,
        context: RunContext,
        run_dir: RunDir,
        files: StagingPaths,
        verified: VerifiedSnapshot,
    ) -> Result<(StagingDir, StagingPaths, BackupMetadata)> {
        let (settings, paths) = (settings.clone(), files.clone());
        let (space, now) = (run_dir.space.clone(), self.now);
        drop(context);
        let write = move |monitor: &SharedMonitor| {
            write_hashes_and_archive(&settings, &paths, &space, verified, now, monitor)
        };
        let writing = self.watch_disk("writing the remaining backup files", write);
        match writing.await {
            Ok(record) => Ok((run_dir.staging, files, record)),
            Err(error) => {
                self.discard(run_dir.staging).await;
                Err(error)
            }
        }
    }

    /// Finds a backup with which the new one can share pages, or else a file to overwrite.
    async fn find_initial_content(
        &self,
        settings: &BackupRunSettings,
        context: &RunContext,
        full_bytes: u64,
    ) -> Result<InitialContent> {
        let (status, lock, this) = (context.status.clone(), context.lock.clone(), self.clone());
        let reserve_bytes = settings.reserve_bytes;
        let find = move || {
            let shares_pages = supports_reflinks(lock.root());
            if !shares_pages && !this.has_hung {
                match lock.claim_spare(status.db_bytes) {
                    Ok(true) => return Ok(InitialContent::Spare),
                    Ok(false) => {}
                    Err(error) => (this.on_event)(BackupRunEvent::SpareUnused(error.to_string())),
                }
            }
            if let Err(error) = lock.remove_spare() {
                (this.on_event)(BackupRunEvent::SpareUnused(error.to_string()));
            }
            let has_space = this
                .repository
                .space()?
                .has_space_for(full_bytes, reserve_bytes);
            // A disk can retry a bad sector for minutes, and every run would read it again.
            if this.has_hung && has_space && shares_pages {
                let problem = "the disk was unresponsive during the previous backup";
                (this.on_event)(BackupRunEvent::IncrementalFailed(problem.into()));
                return Ok(InitialContent::Empty);
            }
            let base = BaseSnapshot::find(&this.repository, &status, has_space, &*this.on_event)?;
            Ok(base.map_or(InitialContent::Empty, |base| {
                InitialContent::Reflink(base.into())
            }))
        };
        self.disk
            .run("reading the most recent backup", find)
            .await?
    }

    /// Publishes the backup under its final name, then applies retention.
    fn publish(
        &self,
        staging: StagingDir,
        files: &StagingPaths,
        mut record: BackupMetadata,
        lock: &LockedRepository,
        (keep, reserve_bytes): (RetentionConfig, Option<u64>),
        monitor: &dyn ProgressMonitor,
    ) -> Result<PublishedBackup> {
        let progress = || {
            let _ = monitor.advance(0);
        };
        let on_damage = |name, problem| (self.on_event)(BackupRunEvent::Damaged { name, problem });
        let new = (staging.name(), files.snapshot.as_path());
        // If the other backups are unreadable, the next backup determines the incarnation.
        let incarnation = lock.determine_incarnation(&record, new, &progress, &on_damage);
        record.incarnation = incarnation.ok().flatten();
        match lock.register(&record) {
            Ok(id) => record.repository_id = Some(id),
            Err(error) => record.warnings.push(error.to_string()),
        }
        write_backup_metadata(files, &record)?;
        let path = staging.publish()?;
        if let Some(event) = detect_new_incarnation(lock, &record) {
            (self.on_event)(event);
        }
        let pruned = match record.source_defect() {
            Some(_) => prune_flawed(lock, &record),
            None => prune_after_backup(lock, keep, &record.origin, reserve_bytes, monitor),
        };
        for event in prune_events(pruned) {
            (self.on_event)(event);
        }
        Ok(PublishedBackup { path, record })
    }
}
