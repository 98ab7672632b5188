//! Runs the stages of a backup: free space, take the snapshot, verify it, publish it and prune.

use super::error::RunError;
use super::events::RunEvent;
use super::resource_sizes::Counting;
use super::retention_events::{began_again, events};
use super::settings::RunSettings;
use super::source::Source;
use super::source::defragmentation::Defragmentation;
use super::source::file::{FileSource, SMALLEST_DB_BYTES};
use super::source::stream::StreamSource;
use super::space_guard::SpaceGuard;
use crate::base_snapshot::{Base, can_share};
use crate::commit::{Files, Proven, write_other_files, write_record};
use crate::reclaim::{Room, needed_bytes, needed_if_shared_bytes};
use crate::side_queries::Asked;
use crate::timings::Steps;
use crate::verify::{Checked, DailyComparison, forget, read_back_and_check};
use disk::Disk;
use disk::progress::{Limited, SharedMonitor};
use etcd_client::{MemberClient, Peer, Status};
use jiff::Timestamp;
use policy::failure_reason::Reason;
use policy::metadata::{Level, Record, SnapshotSource};
use policy::retention::tiers::Keep;
use repository::directory::{Locked, Repository, Staging};
use repository::logbook::file::Logbook;
use repository::prune::{prune, prune_flawed};
use restore::data_dir_lock::DB_FILE;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// btrfs commits every 30 s, and releases freed space by the second commit.
const FREED_WITHIN: Duration = Duration::from_secs(90);
const LOOK_EVERY: Duration = Duration::from_millis(200);

#[derive(Debug, Clone)]
pub struct Finished {
    /// The directory of the backup.
    pub path: PathBuf,
    pub record: Record,
}

/// Takes backups into a repository.
#[derive(Clone)]
pub struct Runner {
    pub repository: Repository,
    /// The repository's disk, which remembers across runs whether it is hung.
    pub disk: Disk,
    /// Whether the disk hung during the previous run on this repository.
    pub has_hung: bool,
    pub now: fn() -> Timestamp,
    /// Receives the progress of a run, and can stop it.
    pub monitor: SharedMonitor,
    pub on_event: Arc<dyn Fn(RunEvent) + Send + Sync>,
}

/// The locked and swept repository.
struct Prepared {
    lock: Arc<Locked>,
    warnings: Vec<String>,
}

/// The state that a run gathers before it takes the snapshot.
struct Begun {
    lock: Arc<Locked>,
    defragmentation: Defragmentation,
    member: MemberClient,
    status: Status,
    peers: Vec<Peer>,
    /// The cluster's committed revision, or `None` without quorum.
    agreed: Option<i64>,
    started_at: Timestamp,
    warnings: Vec<String>,
    took: Steps,
}

/// The inputs of one attempt to take and verify a snapshot.
#[derive(Clone, Copy)]
struct Making<'m> {
    settings: &'m RunSettings,
    begun: &'m Begun,
    files: &'m Files,
    base: Option<&'m Arc<Base>>,
    sequence: u64,
    space: &'m SpaceGuard,
}

/// The staging directory of a run.
struct RunDir {
    staging: Staging,
    sequence: u64,
    space: SpaceGuard,
}

impl Runner {
    /// Takes a backup like `run`, but without recording the outcome in the logbook.
    pub(super) async fn make_backup(
        &self,
        settings: &RunSettings,
        keep: Keep,
    ) -> Result<Finished, RunError> {
        match self.run_once(settings, keep).await {
            Err(error @ RunError::Incomplete { .. }) => {
                (self.on_event)(RunEvent::Incomplete(error.to_string()));
                self.run_once(settings, keep).await
            }
            result => result,
        }
    }

    async fn run_once(&self, settings: &RunSettings, keep: Keep) -> Result<Finished, RunError> {
        let defragmentation = Defragmentation::of(settings.data_dir.as_deref());
        self.wait_until_over(&defragmentation).await?;
        let mut took = Steps::default();
        let started_at = (self.now)();
        let this = self.clone();
        let prepared = self
            .disk
            .run("reading the backup directory", move || this.prepare())
            .await??;
        let mut warnings = settings.warnings.clone();
        warnings.extend(prepared.warnings);

        let member = MemberClient::connect(&settings.connection).await?;
        let status = member.status().await?;
        if status.learner {
            return Err(RunError::Learner {
                id: status.member_id,
            });
        }
        let peers = member.members().await?;
        let mut agreed = member.agreed_revision_given(&status).await?;
        while agreed.is_none() && defragmentation.is_running().await {
            self.wait_until_over(&defragmentation).await?;
            agreed = member.agreed_revision().await?;
        }
        if agreed.is_none() {
            warnings.push(
                "the member cannot reach a quorum, so the backup may be missing the most recent \
                 writes"
                    .into(),
            );
        }
        took.end("ask");
        let asked = Asked::begin(settings, &status, &peers);
        let begun = Begun {
            lock: prepared.lock.clone(),
            defragmentation,
            member,
            status,
            peers,
            agreed,
            started_at,
            warnings,
            took,
        };
        let (staging, files, mut record) = self.make(settings, begun).await?;
        let logbook = Logbook::of(&self.repository);
        asked.note(&mut record, &self.disk, logbook).await;
        let (this, lock) = (self.clone(), prepared.lock);
        let finishing =
            self.disk
                .run_watched("finalizing the backup", &self.monitor, move |monitor| {
                    this.publish(staging, &files, record, &lock, keep, monitor)
                });
        let finished = finishing.await??;
        match RunError::of_flawed(&finished.path, &finished.record) {
            Some(error) => Err(error),
            None => Ok(finished),
        }
    }

    fn prepare(&self) -> Result<Prepared, RunError> {
        let repository = &self.repository;
        let lock = Arc::new(repository.lock()?);
        let swept = lock.sweep()?;
        for name in swept.removed {
            (self.on_event)(RunEvent::Swept(name));
        }
        for (name, error) in swept.stuck {
            let problem = error.to_string();
            (self.on_event)(RunEvent::SweepFailed { name, problem });
        }
        Ok(Prepared {
            lock,
            warnings: repository.warnings(),
        })
    }

    /// Frees space and creates the staging directory.
    async fn begin(
        &self,
        settings: &RunSettings,
        lock: &Arc<Locked>,
        needed_bytes: u64,
    ) -> Result<RunDir, RunError> {
        let (this, lock, reserve_bytes) = (self.clone(), lock.clone(), settings.reserve_bytes);
        let making_room = move |monitor: &SharedMonitor| {
            let reserve_bytes = lock.space()?.reserve_bytes(reserve_bytes);
            let now = (this.now)();
            let room = Room {
                repository: &lock,
                monitor,
                given_up: &|removal| {
                    (this.on_event)(match removal.is_history {
                        true => RunEvent::HistoryRemovedForSpace(removal.clone()),
                        false => RunEvent::GivenUp(removal.clone()),
                    });
                },
                shortened: &|since| (this.on_event)(RunEvent::ChangesRemovedForSpace(since)),
                failed: &|problem| (this.on_event)(RunEvent::RemovalFailed(problem)),
                now,
                candidates: Default::default(),
            };
            room.make(needed_bytes, reserve_bytes)?;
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
            .run_watched("freeing space", &self.monitor, making_room)
            .await?
    }

    /// Frees space, takes and verifies a snapshot, and writes everything but the metadata.
    async fn make(
        &self,
        settings: &RunSettings,
        begun: Begun,
    ) -> Result<(Staging, Files, Record), RunError> {
        let all_bytes = needed_bytes(begun.status.db_bytes);
        let base = self.base(settings, &begun, all_bytes).await?;
        let mut needed_bytes = match base {
            Some(_) => needed_if_shared_bytes(begun.status.db_bytes),
            None => all_bytes,
        };
        loop {
            // The temporary file of a defragmentation must not cause backups to be removed.
            self.wait_until_over(&begun.defragmentation).await?;
            let free_bytes = self.free_bytes().await?;
            let place = self.begin(settings, &begun.lock, needed_bytes).await?;
            let files = Files::of(&place.staging);
            let making = Making {
                settings,
                begun: &begun,
                files: &files,
                base: base.as_ref(),
                sequence: place.sequence,
                space: &place.space,
            };
            let error = match self.prove_any(&making).await {
                Ok(proven) => return self.complete(settings, begun, place, files, proven).await,
                Err(error) => error,
            };
            self.discard(place.staging).await;
            // Retry with more space if more pages differed than expected, as after defragmentation.
            if error.reason() != Reason::InsufficientSpace || needed_bytes >= all_bytes {
                return Err(error);
            }
            needed_bytes = needed_bytes.saturating_mul(2).min(all_bytes);
            self.wait_until_free(free_bytes).await?;
        }
    }

    async fn free_bytes(&self) -> Result<u64, RunError> {
        let repository = self.repository.clone();
        let asking = move || repository.space().map(|space| space.free_bytes);
        Ok(self.disk.run("checking free space", asking).await??)
    }

    /// Waits for the filesystem to release the space of a discarded attempt. Space that is still
    /// missing after the timeout is assumed to be in use by others.
    async fn wait_until_free(&self, free_bytes: u64) -> Result<(), RunError> {
        let enough = free_bytes / 100 * 95;
        let deadline = Instant::now() + FREED_WITHIN;
        while self.free_bytes().await? < enough && Instant::now() < deadline {
            if self.monitor.advance(0).is_break() {
                return Err(RunError::Stopped);
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// Removes a staging directory. If the disk hangs, the next run removes it.
    async fn discard(&self, staging: Staging) {
        let discard = move || staging.discard();
        let _ = self
            .disk
            .run("removing an unfinished backup", discard)
            .await;
    }

    async fn complete(
        &self,
        settings: &RunSettings,
        begun: Begun,
        place: RunDir,
        files: Files,
        proven: Proven,
    ) -> Result<(Staging, Files, Record), RunError> {
        let (settings, others) = (settings.clone(), files.clone());
        let (space, now) = (place.space.clone(), self.now);
        drop(begun);
        let written = self
            .disk
            .run_watched(
                "writing the remaining backup files",
                &self.monitor,
                move |monitor| write_other_files(&settings, &others, &space, proven, now, monitor),
            )
            .await;
        match written.map_err(RunError::from).and_then(|record| record) {
            Ok(record) => Ok((place.staging, files, record)),
            Err(error) => {
                self.discard(place.staging).await;
                Err(error)
            }
        }
    }

    /// Takes and verifies a snapshot, retrying after any defragmentation that interrupts it.
    async fn prove_any(&self, place: &Making<'_>) -> Result<Proven, RunError> {
        let defragmentation = &place.begun.defragmentation;
        loop {
            let proven = self.prove_one(place).await;
            let is_interrupted = match &proven {
                Err(RunError::Defragmentation) => true,
                Err(RunError::Member(_)) => defragmentation.is_running().await,
                _ => false,
            };
            if !is_interrupted {
                return proven;
            }
            place.files.clear(&self.disk).await?;
            self.wait_until_over(defragmentation).await?;
        }
    }

    async fn prove_one(&self, place: &Making<'_>) -> Result<Proven, RunError> {
        const REQUESTED: &str = "set by --source or by the annotation";
        let reason = match place.settings.source {
            None => "the default",
            Some(SnapshotSource::File) if place.begun.status.db_bytes < SMALLEST_DB_BYTES => {
                "the database is too small to be read from its file"
            }
            Some(SnapshotSource::File) => return self.by_file(place, REQUESTED).await,
            Some(_) => REQUESTED,
        };
        self.by_stream(place, reason.into()).await
    }

    /// Finds the backup with which the new one can share pages.
    async fn base(
        &self,
        settings: &RunSettings,
        begun: &Begun,
        all_bytes: u64,
    ) -> Result<Option<Arc<Base>>, RunError> {
        let (status, this) = (begun.status.clone(), self.clone());
        let reserve_bytes = settings.reserve_bytes;
        let finding = move || {
            let has_room = this
                .repository
                .space()?
                .has_room_for(all_bytes, reserve_bytes);
            // A disk can retry a bad sector for minutes, and every run would read it again.
            if this.has_hung && has_room && can_share(this.repository.root()) {
                let problem = "the disk was unresponsive during the previous backup";
                (this.on_event)(RunEvent::SharesNothing(problem.into()));
                return Ok(None);
            }
            Base::of(&this.repository, &status, has_room, &*this.on_event)
        };
        let found = self
            .disk
            .run("reading the most recent backup", finding)
            .await??;
        Ok(found.map(Arc::new))
    }

    async fn by_stream(&self, place: &Making<'_>, reason: String) -> Result<Proven, RunError> {
        let source = StreamSource {
            member: &place.begun.member,
            expected_bytes: place.begun.status.db_bytes,
            defragmentation: &place.begun.defragmentation,
        };
        self.prove(place, &source, reason).await
    }

    /// Waits until etcd is not defragmenting, since it would not respond or would block on the
    /// stream.
    async fn wait_until_over(&self, defragmentation: &Defragmentation) -> Result<(), RunError> {
        let mut is_reported = false;
        while defragmentation.is_running().await {
            if !std::mem::replace(&mut is_reported, true) {
                (self.on_event)(RunEvent::Defragmentation);
            }
            if self.monitor.advance(0).is_break() {
                return Err(RunError::Stopped);
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    async fn by_file(&self, place: &Making<'_>, reason: &str) -> Result<Proven, RunError> {
        let data_dir = place.settings.data_dir.as_ref();
        let data_dir = data_dir.ok_or_else(|| RunError::UnusableFile {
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
        self.prove(place, &source, reason.into()).await
    }

    /// Takes a snapshot from `source` and verifies it.
    async fn prove<S: Source>(
        &self,
        place: &Making<'_>,
        source: &S,
        source_reason: String,
    ) -> Result<Proven, RunError> {
        let Making {
            settings,
            begun,
            files,
            base,
            sequence,
            space,
        } = *place;
        files.clear(&self.disk).await?;
        let disk = &self.disk;
        let mut took = begun.took.clone();
        let mut warnings = begun.warnings.clone();
        let taken = source
            .take(disk, &files.snapshot, base.cloned(), space, &self.monitor)
            .await?;
        took.end(S::KIND.name());
        if let Some(problem) = &taken.written.shares_nothing {
            (self.on_event)(RunEvent::SharesNothing(problem.clone()));
        }
        let shared = taken.written.shared.as_ref();
        if let Some((shared, problem)) = shared.and_then(|all| Some((all, all.damage.clone()?))) {
            let name = shared.with.clone();
            (self.on_event)(RunEvent::DamagedBase { name, problem });
        }

        let limited: SharedMonitor =
            Arc::new(Limited::new(self.monitor.clone(), settings.max_bytes_per_s));
        let (path, written, data_bytes) = (
            files.snapshot.clone(),
            taken.written.clone(),
            taken.data_bytes,
        );
        let reading = move |monitor: &SharedMonitor| {
            read_back_and_check(&path, data_bytes, &written, monitor)
        };
        let Checked {
            read_back,
            summary,
            incomplete,
            not_restorable,
        } = disk
            .run_watched("reading back the snapshot", &limited, reading)
            .await??;
        if let Some(agreed) = begun.agreed
            && summary.current_revision < agreed
        {
            return Err(RunError::Behind {
                found: summary.current_revision,
                agreed,
            });
        }
        took.end("verify");

        let comparison = DailyComparison {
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
            let counting = Counting {
                logbook: Logbook::of(&self.repository),
                snapshot: files.snapshot.clone(),
                data_bytes,
                summary: summary.clone(),
                now: begun.started_at,
            };
            if let Some(problem) = counting.run(disk, &limited).await {
                (self.on_event)(RunEvent::LogbookFailed(problem));
            }
        }
        let checked = files.snapshot.clone();
        disk.run("finishing verification", move || forget(&checked))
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
        Ok(Proven {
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
        staging: Staging,
        files: &Files,
        mut record: Record,
        lock: &Locked,
        keep: Keep,
        monitor: &SharedMonitor,
    ) -> Result<Finished, RunError> {
        let progress = || {
            let _ = monitor.advance(0);
        };
        let on_damage = |name, problem| (self.on_event)(RunEvent::Damaged { name, problem });
        let new = (staging.name(), files.snapshot.as_path());
        // If the other backups are unreadable, the next backup determines the incarnation.
        let life = lock.life_of(&record, new, &progress, &on_damage);
        record.life = life.ok().flatten();
        match lock.register(&record) {
            Ok(id) => record.repository_id = Some(id),
            Err(error) => record.warnings.push(error.to_string()),
        }
        write_record(files, &record)?;
        let path = staging.publish()?;
        if let Some(event) = began_again(lock, &record) {
            (self.on_event)(event);
        }
        let pruned = match record.flaw() {
            Some(_) => prune_flawed(lock, &record),
            None => prune(lock, keep, Some(&record.origin), &**monitor),
        };
        for event in events(pruned) {
            (self.on_event)(event);
        }
        Ok(Finished { path, record })
    }
}
