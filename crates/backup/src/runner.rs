//! Runs the stages of a backup: free space, take the snapshot, verify it, publish it and prune.

use super::error::{BackupRunError, Result};
use super::events::{BackupRunEvent, detect_new_incarnation, prune_events};
use super::resource_sizes::ResourceCounter;
use super::settings::BackupRunSettings;
use super::source::SnapshotProvider;
use super::source::defragmentation::DefragmentationDetector;
use super::source::file::{FileSource, MIN_DB_BYTES};
use super::source::stream::StreamSource;
use super::space_guard::SpaceGuard;
use crate::base_snapshot::{BaseSnapshot, may_support_reflinks};
use crate::commit::{
    StagingPaths, VerifiedSnapshot, write_backup_metadata, write_hashes_and_archive,
};
use crate::reclaim::{SpaceReclaimer, incremental_needed_bytes, needed_bytes};
use crate::side_queries::SideQueries;
use crate::timings::StepTimings;
use crate::verify::{
    DailyHashCheck, SnapshotCheckOutcome, evict_from_page_cache, read_back_and_check,
};
use disk::DiskWatchdog;
use disk::progress::{SharedMonitor, ThrottledMonitor};
use etcd_client::{MemberClient, MemberListEntry, MemberStatus};
use jiff::Timestamp;
use policy::failure_reason::FailureReason;
use policy::metadata::{BackupMetadata, Level, SnapshotSource};
use policy::retention::tiers::RetentionConfig;
use repository::directory::{LockedRepository, Repository, StagingDir};
use repository::logbook::file::Logbook;
use repository::prune::{prune, prune_flawed};
use restore::data_dir_lock::DB_FILE;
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

#[derive(Clone, Copy)]
struct SnapshotAttempt<'m> {
    settings: &'m BackupRunSettings,
    begun: &'m RunContext,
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
        let asked = SideQueries::spawn(settings, &status, &peers);
        let begun = RunContext {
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
        let (staging, files, mut record) = self.stage_backup(settings, begun).await?;
        let logbook = Logbook::for_repository(&self.repository);
        asked
            .add_to_metadata(&mut record, &self.disk, logbook)
            .await;
        let this = self.clone();
        let finishing =
            self.disk
                .run_with_progress("finalizing the backup", &self.monitor, move |monitor| {
                    this.publish(staging, &files, record, &lock, keep, monitor)
                });
        let finished = finishing.await??;
        match BackupRunError::for_flawed_backup(&finished.path, &finished.record) {
            Some(error) => Err(error),
            None => Ok(finished),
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
        let making_room = move |monitor: &SharedMonitor| {
            let reserve_bytes = lock.space()?.reserve_bytes(reserve_bytes);
            let now = (this.now)();
            let room = SpaceReclaimer {
                repository: &lock,
                monitor,
                given_up: &|removal| {
                    (this.on_event)(if removal.is_history {
                        BackupRunEvent::HistoryRemovedForSpace(removal.clone())
                    } else {
                        BackupRunEvent::GivenUp(removal.clone())
                    });
                },
                shortened: &|since| (this.on_event)(BackupRunEvent::ChangesRemovedForSpace(since)),
                failed: &|problem| (this.on_event)(BackupRunEvent::RemovalFailed(problem)),
                now,
                candidates: Default::default(),
            };
            room.ensure_free(needed_bytes, reserve_bytes)?;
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
        self.disk
            .run_with_progress("freeing space", &self.monitor, making_room)
            .await?
    }

    /// Frees space, takes and verifies a snapshot, and writes everything but the metadata.
    async fn stage_backup(
        &self,
        settings: &BackupRunSettings,
        begun: RunContext,
    ) -> Result<(StagingDir, StagingPaths, BackupMetadata)> {
        let all_bytes = needed_bytes(begun.status.db_bytes);
        let base = self.find_base(settings, &begun, all_bytes).await?;
        let mut needed_bytes = match base {
            Some(_) => incremental_needed_bytes(begun.status.db_bytes),
            None => all_bytes,
        };
        loop {
            // The temporary file of a defragmentation must not cause backups to be removed.
            self.wait_for_defragmentation(&begun.defragmentation)
                .await?;
            let free_bytes = self.free_bytes().await?;
            let place = self
                .create_run_dir(settings, &begun.lock, needed_bytes)
                .await?;
            let files = StagingPaths::new(&place.staging);
            let making = SnapshotAttempt {
                settings,
                begun: &begun,
                files: &files,
                base: base.as_ref(),
                sequence: place.sequence,
                space: &place.space,
            };
            let error = match self.snapshot_with_retry(&making).await {
                Ok(proven) => {
                    return self
                        .finish_staging(settings, begun, place, files, proven)
                        .await;
                }
                Err(error) => error,
            };
            self.discard(place.staging).await;
            // Retry with more space if more pages differed than expected, as after defragmentation.
            if error.reason() != FailureReason::InsufficientSpace || needed_bytes >= all_bytes {
                return Err(error);
            }
            needed_bytes = needed_bytes.saturating_mul(2).min(all_bytes);
            self.wait_until_free(free_bytes).await?;
        }
    }

    async fn free_bytes(&self) -> Result<u64> {
        let repository = self.repository.clone();
        let asking = move || repository.space().map(|space| space.free_bytes);
        Ok(self.disk.run("checking free space", asking).await??)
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
        if self.monitor.advance(0).is_break() {
            return Err(BackupRunError::Stopped);
        }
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
        begun: RunContext,
        place: RunDir,
        files: StagingPaths,
        proven: VerifiedSnapshot,
    ) -> Result<(StagingDir, StagingPaths, BackupMetadata)> {
        let (settings, others) = (settings.clone(), files.clone());
        let (space, now) = (place.space.clone(), self.now);
        drop(begun);
        let written = self
            .disk
            .run_with_progress(
                "writing the remaining backup files",
                &self.monitor,
                move |monitor| {
                    write_hashes_and_archive(&settings, &others, &space, proven, now, monitor)
                },
            )
            .await;
        match written.unwrap_or_else(|hang| Err(hang.into())) {
            Ok(record) => Ok((place.staging, files, record)),
            Err(error) => {
                self.discard(place.staging).await;
                Err(error)
            }
        }
    }

    /// Takes and verifies a snapshot, retrying after any defragmentation that interrupts it.
    async fn snapshot_with_retry(&self, place: &SnapshotAttempt<'_>) -> Result<VerifiedSnapshot> {
        let defragmentation = &place.begun.defragmentation;
        loop {
            let proven = self.snapshot_from_configured_source(place).await;
            let is_interrupted = match &proven {
                Err(BackupRunError::Defragmentation) => true,
                Err(BackupRunError::Member(_)) => defragmentation.is_running().await,
                _ => false,
            };
            if !is_interrupted {
                return proven;
            }
            place.files.remove_snapshot(&self.disk).await?;
            self.wait_for_defragmentation(defragmentation).await?;
        }
    }

    async fn snapshot_from_configured_source(
        &self,
        place: &SnapshotAttempt<'_>,
    ) -> Result<VerifiedSnapshot> {
        const REQUESTED: &str = "set by --source or by the annotation";
        let reason = match place.settings.source {
            None => "the default",
            Some(SnapshotSource::File) if place.begun.status.db_bytes < MIN_DB_BYTES => {
                "the database is too small to be read from its file"
            }
            Some(SnapshotSource::File) => return self.snapshot_from_file(place, REQUESTED).await,
            Some(_) => REQUESTED,
        };
        self.snapshot_from_stream(place, reason.into()).await
    }

    /// Finds the backup with which the new one can share pages.
    async fn find_base(
        &self,
        settings: &BackupRunSettings,
        begun: &RunContext,
        all_bytes: u64,
    ) -> Result<Option<Arc<BaseSnapshot>>> {
        let (status, this) = (begun.status.clone(), self.clone());
        let reserve_bytes = settings.reserve_bytes;
        let finding = move || {
            let has_room = this
                .repository
                .space()?
                .has_space_for(all_bytes, reserve_bytes);
            // A disk can retry a bad sector for minutes, and every run would read it again.
            if this.has_hung && has_room && may_support_reflinks(this.repository.root()) {
                let problem = "the disk was unresponsive during the previous backup";
                (this.on_event)(BackupRunEvent::SharesNothing(problem.into()));
                return Ok(None);
            }
            BaseSnapshot::find(&this.repository, &status, has_room, &*this.on_event)
        };
        let found = self
            .disk
            .run("reading the most recent backup", finding)
            .await??;
        Ok(found.map(Arc::new))
    }

    async fn snapshot_from_stream(
        &self,
        place: &SnapshotAttempt<'_>,
        reason: String,
    ) -> Result<VerifiedSnapshot> {
        let source = StreamSource {
            member: &place.begun.member,
            expected_bytes: place.begun.status.db_bytes,
            defragmentation: &place.begun.defragmentation,
        };
        self.take_and_verify(place, &source, reason).await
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

    async fn snapshot_from_file(
        &self,
        place: &SnapshotAttempt<'_>,
        reason: &str,
    ) -> Result<VerifiedSnapshot> {
        let data_dir = place.settings.data_dir.as_ref();
        let data_dir = data_dir.ok_or_else(|| BackupRunError::UnusableFile {
            db: DB_FILE.into(),
            problem: "the member's data directory is unknown; specify it with --data-dir".into(),
        })?;
        let source = FileSource {
            db: data_dir.join(DB_FILE),
            member: &place.begun.member,
            member_id: place.begun.status.member_id,
            db_bytes: place.begun.status.db_bytes,
            defragmentation: &place.begun.defragmentation,
        };
        self.take_and_verify(place, &source, reason.into()).await
    }

    async fn take_and_verify<S: SnapshotProvider>(
        &self,
        place: &SnapshotAttempt<'_>,
        source: &S,
        source_reason: String,
    ) -> Result<VerifiedSnapshot> {
        let SnapshotAttempt {
            settings,
            begun,
            files,
            base,
            sequence,
            space,
        } = *place;
        files.remove_snapshot(&self.disk).await?;
        let disk = &self.disk;
        let mut took = begun.took.clone();
        let mut warnings = begun.warnings.clone();
        let taken = source
            .take(disk, &files.snapshot, base.cloned(), space, &self.monitor)
            .await?;
        took.end(S::KIND.name());
        if let Some(problem) = &taken.written.shares_nothing {
            (self.on_event)(BackupRunEvent::SharesNothing(problem.clone()));
        }
        let shared = taken.written.shared.as_ref();
        if let Some((shared, problem)) = shared.and_then(|all| Some((all, all.damage.clone()?))) {
            let name = shared.with.clone();
            (self.on_event)(BackupRunEvent::DamagedBase { name, problem });
        }

        let limited: SharedMonitor = Arc::new(ThrottledMonitor::new(
            self.monitor.clone(),
            settings.max_bytes_per_s,
        ));
        let (path, written, data_bytes) = (
            files.snapshot.clone(),
            taken.written.clone(),
            taken.data_bytes,
        );
        let reading = move |monitor: &SharedMonitor| {
            read_back_and_check(&path, data_bytes, &written, monitor)
        };
        let SnapshotCheckOutcome {
            read_back,
            summary,
            incomplete,
            not_restorable,
        } = disk
            .run_with_progress("reading back the snapshot", &limited, reading)
            .await??;
        if let Some(agreed) = begun.agreed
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
            repository: &begun.lock,
            member: &begun.member,
            status: &begun.status,
            peers: &begun.peers,
            snapshot: &files.snapshot,
            data_bytes,
            summary: &summary,
            is_complete: incomplete.is_none() && not_restorable.is_none(),
            now: begun.started_at,
            monitor: &limited,
        };
        let compared = comparison.run().await?;
        if incomplete.is_none() {
            let counting = ResourceCounter {
                logbook: Logbook::for_repository(&self.repository),
                snapshot: files.snapshot.clone(),
                data_bytes,
                summary: summary.clone(),
                now: begun.started_at,
            };
            if let Some(problem) = counting.run(disk, &limited).await {
                (self.on_event)(BackupRunEvent::LogbookFailed(problem));
            }
        }
        let checked = files.snapshot.clone();
        disk.run("finishing verification", move || {
            evict_from_page_cache(&checked)
        })
        .await?;
        warnings.extend(compared.warning);
        let mut verified = taken.verified.clone();
        verified.push(Level::Structure);
        if incomplete.is_none() && not_restorable.is_none() {
            verified.push(Level::Content);
        }
        if compared.is_equal {
            verified.push(Level::Member);
            took.end("member");
        }
        Ok(VerifiedSnapshot {
            sequence,
            source: S::KIND,
            source_reason,
            status: begun.status.clone(),
            peers: begun.peers.clone(),
            linearized: begun.agreed.is_some(),
            started_at: begun.started_at,
            taken,
            summary,
            read_back,
            verified,
            incomplete,
            not_restorable,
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
        let life = lock.determine_incarnation(&record, new, &progress, &on_damage);
        record.life = life.ok().flatten();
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
