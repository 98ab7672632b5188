//! Runs the stages of a backup: free space, take the snapshot, verify it, publish it and prune.

use crate::error::{BackupRunError, Result, check_not_stopped};
use crate::events::{BackupRunEvent, detect_new_incarnation, prune_events};
use crate::finalize_backup::{
    StagingPaths, StepTimings, VerifiedSnapshot, write_backup_metadata, write_hashes_and_archive,
};
use crate::metadata_queries::MetadataQueries;
use crate::reclaim_space::{SpaceGuard, SpaceReclaimer, incremental_needed_bytes, needed_bytes};
use crate::reflink_base::{BaseSnapshot, may_support_reflinks};
use crate::resource_sizes::ResourceCounter;
use crate::settings::BackupRunSettings;
use crate::snapshot_source::SnapshotProvider;
use crate::snapshot_source::db_file::{FileSource, MIN_DB_BYTES};
use crate::snapshot_source::defrag_detector::DefragmentationDetector;
use crate::snapshot_source::stream::StreamSource;
use crate::verify::{DailyHashCheck, evict_from_page_cache, read_back_and_check};
use disk::DiskWatchdog;
use disk::progress::{RateLimitingMonitor, SharedMonitor};
use etcd_client::{MemberClient, MemberListEntry, MemberStatus};
use jiff::Timestamp;
use policy::failure_reason::FailureReason;
use policy::metadata::{BackupMetadata, Level, SnapshotSource};
use policy::retention::tiers::RetentionConfig;
use repository::directory::{LockedRepository, Repository, StagingDir};
use repository::logbook::file::Logbook;
use repository::prune::{prune, prune_flawed};
use restore::DB_FILE;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// btrfs commits every 30 s, and releases freed space by the second commit.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Clone)]
pub struct PublishedBackup {
    pub path: PathBuf,
    pub record: BackupMetadata,
}

#[derive(Clone)]
pub struct BackupRunner {
    pub repository: Repository,
    /// The repository's disk, which remembers across runs whether it is hung.
    pub disk: DiskWatchdog,
    /// Whether the disk hung during the previous run on this repository.
    pub has_hung: bool,
    pub now: fn() -> Timestamp,
    /// Receives the progress of a run, and can stop it.
    pub monitor: SharedMonitor,
    pub on_event: Arc<dyn Fn(BackupRunEvent) + Send + Sync>,
}

/// The state that a run gathers before it takes the snapshot.
struct RunContext {
    lock: Arc<LockedRepository>,
    defragmentation: DefragmentationDetector,
    member: MemberClient,
    status: MemberStatus,
    peers: Vec<MemberListEntry>,
    /// The cluster's committed revision, or `None` without quorum.
    agreed: Option<i64>,
    started_at: Timestamp,
    warnings: Vec<String>,
    took: StepTimings,
}

impl RunContext {
    fn file_source(&self, settings: &BackupRunSettings) -> Result<FileSource<'_>> {
        let data_dir = settings.data_dir.as_ref();
        let data_dir = data_dir.ok_or_else(|| BackupRunError::UnusableFile {
            db: DB_FILE.into(),
            problem: "the member's data directory is unknown; specify it with --data-dir".into(),
        })?;
        Ok(FileSource {
            db: data_dir.join(DB_FILE),
            member: &self.member,
            member_id: self.status.member_id,
            db_bytes: self.status.db_bytes,
            defragmentation: &self.defragmentation,
        })
    }
}

#[derive(Clone, Copy)]
struct SnapshotAttempt<'m> {
    settings: &'m BackupRunSettings,
    context: &'m RunContext,
    files: &'m StagingPaths,
    base: Option<&'m Arc<BaseSnapshot>>,
    sequence: u64,
    space: &'m SpaceGuard,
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
        let mut took = StepTimings::default();
        let started_at = (self.now)();
        let this = self.clone();
        let (lock, repository_warnings) = self
            .disk
            .run("reading the backup directory", move || this.prepare())
            .await??;
        let mut warnings = [settings.warnings.clone(), repository_warnings].concat();

        let member = MemberClient::connect(&settings.connection).await?;
        let status = member.status().await?;
        if status.learner {
            return Err(BackupRunError::Learner {
                id: status.member_id,
            });
        }
        let peers = member.members().await?;
        let mut agreed = member
            .linearizable_revision_if_leader_known(&status)
            .await?;
        while agreed.is_none() && defragmentation.is_running().await {
            self.wait_for_defragmentation(&defragmentation).await?;
            agreed = member.linearizable_revision().await?;
        }
        if agreed.is_none() {
            warnings.push(
                "the member cannot reach a quorum, so the backup may be missing the most recent \
                 writes"
                    .into(),
            );
        }
        took.end("ask");
        let queries = MetadataQueries::spawn(settings, &status, &peers);
        let context = RunContext {
            lock: lock.clone(),
            defragmentation,
            member,
            status,
            peers,
            agreed,
            started_at,
            warnings,
            took,
        };
        let (staging, files, mut record) = self.stage_backup(settings, context).await?;
        let logbook = Logbook::for_repository(&self.repository);
        queries
            .add_to_metadata(&mut record, &self.disk, logbook)
            .await;
        let this = self.clone();
        let publish = move |monitor: &SharedMonitor| {
            this.publish(staging, &files, record, &lock, keep, monitor)
        };
        let published = self.watch_disk("finalizing the backup", publish).await?;
        match BackupRunError::for_flawed_backup(&published.path, &published.record) {
            Some(error) => Err(error),
            None => Ok(published),
        }
    }

    /// Locks and sweeps the repository. Returns the lock and the repository's warnings.
    fn prepare(&self) -> Result<(Arc<LockedRepository>, Vec<String>)> {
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
        Ok((lock, repository.warnings()))
    }

    /// Frees space and creates the staging directory.
    async fn create_run_dir(
        &self,
        settings: &BackupRunSettings,
        lock: &Arc<LockedRepository>,
        needed_bytes: u64,
    ) -> Result<RunDir> {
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
            reclaimer.ensure_free(needed_bytes, reserve_bytes)?;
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

    /// Runs a long disk operation that reports to the run's monitor.
    async fn watch_disk<T: Send + 'static>(
        &self,
        operation: &'static str,
        work: impl FnOnce(&SharedMonitor) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let running = self.disk.run_with_progress(operation, &self.monitor, work);
        running.await?
    }

    /// Frees space, takes and verifies a snapshot, and writes everything but the metadata.
    async fn stage_backup(
        &self,
        settings: &BackupRunSettings,
        context: RunContext,
    ) -> Result<(StagingDir, StagingPaths, BackupMetadata)> {
        let full_bytes = needed_bytes(context.status.db_bytes);
        let base = self.find_base(settings, &context, full_bytes).await?;
        let mut needed_bytes = match base {
            Some(_) => incremental_needed_bytes(context.status.db_bytes),
            None => full_bytes,
        };
        loop {
            // The temporary file of a defragmentation must not cause backups to be removed.
            self.wait_for_defragmentation(&context.defragmentation)
                .await?;
            let free_bytes = self.free_bytes().await?;
            let run_dir = self
                .create_run_dir(settings, &context.lock, needed_bytes)
                .await?;
            let files = StagingPaths::new(&run_dir.staging);
            let attempt = SnapshotAttempt {
                settings,
                context: &context,
                files: &files,
                base: base.as_ref(),
                sequence: run_dir.sequence,
                space: &run_dir.space,
            };
            let error = match self.snapshot_with_retry(&attempt).await {
                Ok(verified) => {
                    return self
                        .finish_staging(settings, context, run_dir, files, verified)
                        .await;
                }
                Err(error) => error,
            };
            self.discard(run_dir.staging).await;
            // Retry with more space if more pages differed than expected, as after defragmentation.
            if error.reason() != FailureReason::InsufficientSpace || needed_bytes >= full_bytes {
                return Err(error);
            }
            needed_bytes = needed_bytes.saturating_mul(2).min(full_bytes);
            self.wait_until_free(free_bytes).await?;
        }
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

    /// Sleeps between two polls, unless the run has been stopped.
    async fn pause(&self) -> Result<()> {
        check_not_stopped(&*self.monitor)?;
        tokio::time::sleep(POLL_INTERVAL).await;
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

    /// Takes and verifies a snapshot, retrying after any defragmentation that interrupts it.
    async fn snapshot_with_retry(&self, attempt: &SnapshotAttempt<'_>) -> Result<VerifiedSnapshot> {
        let defragmentation = &attempt.context.defragmentation;
        loop {
            let verified = self.snapshot_from_configured_source(attempt).await;
            let is_interrupted = match &verified {
                Err(BackupRunError::Defragmentation) => true,
                Err(BackupRunError::Member(_)) => defragmentation.is_running().await,
                _ => false,
            };
            if !is_interrupted {
                return verified;
            }
            attempt.files.remove_snapshot(&self.disk).await?;
            self.wait_for_defragmentation(defragmentation).await?;
        }
    }

    async fn snapshot_from_configured_source(
        &self,
        attempt: &SnapshotAttempt<'_>,
    ) -> Result<VerifiedSnapshot> {
        const REQUESTED: &str = "set by --source or by the annotation";
        let (settings, context) = (attempt.settings, attempt.context);
        let reason = match settings.source {
            None => "the default",
            Some(SnapshotSource::File) if context.status.db_bytes < MIN_DB_BYTES => {
                "the database is too small to be read from its file"
            }
            Some(SnapshotSource::File) => {
                let source = context.file_source(settings)?;
                return self.take_and_verify(attempt, &source, REQUESTED).await;
            }
            Some(_) => REQUESTED,
        };
        let source = StreamSource {
            member: &context.member,
            expected_bytes: context.status.db_bytes,
            defragmentation: &context.defragmentation,
        };
        self.take_and_verify(attempt, &source, reason).await
    }

    /// Finds the backup with which the new one can share pages.
    async fn find_base(
        &self,
        settings: &BackupRunSettings,
        context: &RunContext,
        full_bytes: u64,
    ) -> Result<Option<Arc<BaseSnapshot>>> {
        let (status, this) = (context.status.clone(), self.clone());
        let reserve_bytes = settings.reserve_bytes;
        let find = move || {
            let has_space = this
                .repository
                .space()?
                .has_space_for(full_bytes, reserve_bytes);
            // A disk can retry a bad sector for minutes, and every run would read it again.
            if this.has_hung && has_space && may_support_reflinks(this.repository.root()) {
                let problem = "the disk was unresponsive during the previous backup";
                (this.on_event)(BackupRunEvent::ReflinkUnused(problem.into()));
                return Ok(None);
            }
            BaseSnapshot::find(&this.repository, &status, has_space, &*this.on_event)
        };
        let base = self
            .disk
            .run("reading the most recent backup", find)
            .await??;
        Ok(base.map(Arc::new))
    }

    /// Waits until etcd is not defragmenting, since it would not respond or would block on the
    /// stream.
    async fn wait_for_defragmentation(
        &self,
        defragmentation: &DefragmentationDetector,
    ) -> Result<()> {
        let mut is_reported = false;
        while defragmentation.is_running().await {
            if !std::mem::replace(&mut is_reported, true) {
                (self.on_event)(BackupRunEvent::Defragmentation);
            }
            self.pause().await?;
        }
        Ok(())
    }

    async fn take_and_verify<S: SnapshotProvider>(
        &self,
        attempt: &SnapshotAttempt<'_>,
        source: &S,
        source_reason: &str,
    ) -> Result<VerifiedSnapshot> {
        let SnapshotAttempt {
            settings,
            context,
            files,
            base,
            sequence,
            space,
        } = *attempt;
        files.remove_snapshot(&self.disk).await?;
        let disk = &self.disk;
        let mut took = context.took.clone();
        let mut warnings = context.warnings.clone();
        let captured = source
            .take(disk, &files.snapshot, base.cloned(), space, &self.monitor)
            .await?;
        took.end(S::KIND.name());
        if let Some(problem) = &captured.written.clone_error {
            (self.on_event)(BackupRunEvent::ReflinkUnused(problem.clone()));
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
            read_back_and_check(&path, data_bytes, &written, monitor)
        };
        let checking = disk.run_with_progress("reading back the snapshot", &throttled, check);
        let checked = checking.await??;
        let summary = &checked.summary;
        let is_complete = checked.incomplete.is_none() && checked.not_restorable.is_none();
        if let Some(agreed) = context.agreed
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
            is_complete,
            now: context.started_at,
            monitor: &throttled,
        };
        let compared = comparison.run().await?;
        if checked.incomplete.is_none() {
            let counter = ResourceCounter {
                logbook: Logbook::for_repository(&self.repository),
                snapshot: files.snapshot.clone(),
                data_bytes,
                summary: summary.clone(),
                now: context.started_at,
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
            source: S::KIND,
            source_reason: source_reason.into(),
            status: context.status.clone(),
            peers: context.peers.clone(),
            linearized: context.agreed.is_some(),
            started_at: context.started_at,
            captured,
            checked,
            verified,
            compared_at: compared.at,
            warnings,
            took,
        })
    }

    /// Publishes the backup under its final name, then applies retention.
    fn publish(
        &self,
        staging: StagingDir,
        files: &StagingPaths,
        mut record: BackupMetadata,
        lock: &LockedRepository,
        keep: RetentionConfig,
        monitor: &SharedMonitor,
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
            None => prune(lock, keep, Some(&record.origin), &**monitor),
        };
        for event in prune_events(pruned) {
            (self.on_event)(event);
        }
        Ok(PublishedBackup { path, record })
    }
}
