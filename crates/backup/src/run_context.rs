//! Gathers what a run needs before it writes anything: the member's state and the snapshot's source.

use crate::error::{BackupRunError, Result, abandon_copy, check_not_stopped};
use crate::events::BackupRunEvent;
use crate::finalize_backup::StepTimings;
use crate::settings::BackupRunSettings;
use crate::snapshot_source::db_file::{CapturedFile, PreparedFile};
use crate::snapshot_source::defrag_detector::DefragmentationDetector;
use crate::snapshot_source::file_mismatch::file_copy_mismatch;
use crate::snapshot_source::selection::{COMMIT_TIMEOUT, Source, select_source};
use disk::DiskWatchdog;
use disk::progress::SharedMonitor;
use etcd_client::{MemberClient, MemberListEntry, MemberStatus};
use jiff::Timestamp;
use policy::metadata::{ON_DEMAND, SnapshotSource};
use policy::source_selection::{StreamReason, is_first_of_day};
use repository::directory::{LockedRepository, Repository, RepositoryEntry};
use std::sync::Arc;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// While a run waits for a commit, it starts over this often, so that the backup's time stays close
/// to that of its data.
const COMMIT_WAIT_STEP: Duration = Duration::from_millis(500);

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

pub(crate) struct RunContext {
    pub(crate) lock: Arc<LockedRepository>,
    pub(crate) defragmentation: DefragmentationDetector,
    pub(crate) member: MemberClient,
    pub(crate) status: MemberStatus,
    pub(crate) peers: Vec<MemberListEntry>,
    pub(crate) source: Source<Arc<CapturedFile>>,
    /// Whether the next backup is likely to be a copy, which needs the daily HashKV more than a stream.
    pub(crate) expects_copy: bool,
    pub(crate) start: RunStart,
    pub(crate) warnings: Vec<String>,
}

/// The moment up to which a snapshot must have all writes.
pub(crate) struct RunStart {
    pub(crate) at: Timestamp,
    /// The cluster's committed revision, or `None` without quorum.
    pub(crate) agreed: Option<i64>,
    pub(crate) took: StepTimings,
}

impl BackupRunner {
    /// Queries the member, and captures a transaction of its file unless there is a `fallback`.
    pub(crate) async fn gather_context(
        &self,
        settings: &BackupRunSettings,
        lock: &Arc<LockedRepository>,
        fallback: Option<StreamReason>,
        took: &StepTimings,
    ) -> Result<RunContext> {
        let defragmentation = DefragmentationDetector::new(settings.data_dir.as_deref());
        self.wait_for_defragmentation(&defragmentation).await?;
        let member = MemberClient::connect(&settings.connection).await?;
        let mut status = member.status().await?;
        if status.learner {
            return Err(BackupRunError::Learner {
                id: status.member_id,
            });
        }
        let peers = member.members().await?;
        let (repository, origin) = (lock.clone(), settings.origin.clone());
        let (previous, mut warnings) = self
            .watch_disk("reading the backup directory", move |_| {
                let entries = repository.local_entries()?;
                let previous = entries
                    .iter()
                    .filter_map(RepositoryEntry::metadata)
                    .find(|record| record.origin == origin);
                let mut warnings = repository.warnings();
                warnings.extend(file_copy_mismatch(&repository));
                Ok((previous.cloned(), warnings))
            })
            .await?;
        let is_daily = is_first_of_day(
            previous.as_ref().map(|record| record.started_at),
            settings.origin != ON_DEMAND,
            (self.now)(),
        );
        let source = match fallback {
            Some(reason) => Source::Stream(reason),
            None => {
                self.prepare_source(settings, &status, lock, is_daily)
                    .await?
            }
        };
        let expects_copy = match (&source, previous) {
            (Source::File(_) | Source::Stream(StreamReason::Disabled), _) => false,
            (Source::Stream(_), Some(previous)) => previous.source == SnapshotSource::File,
            (Source::Stream(reason), None) => *reason == StreamReason::Daily,
        };
        let query = StartQuery {
            runner: self,
            member: &member,
            status: &status,
            defragmentation: &defragmentation,
            took,
        };
        let (source, start) = match source {
            Source::Stream(reason) => (Source::Stream(reason), query.run().await?),
            Source::File(file) => {
                let (captured, start) = query.capture(file).await?;
                status = member.status().await?;
                captured.check_owner(start.agreed.unwrap_or_default(), &status)?;
                (Source::File(Arc::new(captured)), start)
            }
        };
        if start.agreed.is_none() {
            warnings.push(
                "the member cannot reach a quorum, so the backup may be missing the most recent \
                 writes"
                    .into(),
            );
        }
        let warnings = [settings.warnings.clone(), warnings].concat();
        Ok(RunContext {
            lock: lock.clone(),
            defragmentation,
            member,
            status,
            peers,
            source,
            expects_copy,
            start,
            warnings,
        })
    }

    async fn prepare_source(
        &self,
        settings: &BackupRunSettings,
        status: &MemberStatus,
        lock: &Arc<LockedRepository>,
        is_daily: bool,
    ) -> Result<Source<PreparedFile>> {
        let (settings, status, lock) = (settings.clone(), status.clone(), lock.clone());
        self.watch_etcd_disk(move |monitor| {
            Ok(match select_source(&settings, &status, &lock, is_daily)? {
                Source::File((db, file)) => {
                    Source::File(PreparedFile::new(db, file, &lock, &**monitor)?)
                }
                Source::Stream(reason) => Source::Stream(reason),
            })
        })
        .await
    }

    /// Uses a separate watchdog, because the member may still be able to stream if its disk hangs.
    async fn watch_etcd_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&SharedMonitor) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let result = DiskWatchdog::default()
            .run_with_progress("reading the database file", &self.monitor, work)
            .await;
        result.map_err(|_| abandon_copy(StreamReason::Unreadable, "the disk is not responding"))?
    }

    /// Runs a long disk operation that reports to the run's monitor.
    pub(crate) async fn watch_disk<T: Send + 'static>(
        &self,
        operation: &'static str,
        work: impl FnOnce(&SharedMonitor) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let running = self.disk.run_with_progress(operation, &self.monitor, work);
        running.await?
    }

    /// Sleeps between two polls, unless the run has been stopped.
    pub(crate) async fn pause(&self) -> Result<()> {
        check_not_stopped(&*self.monitor)?;
        tokio::time::sleep(POLL_INTERVAL).await;
        Ok(())
    }

    /// Waits until etcd is not defragmenting, since it would not respond or would block on the
    /// stream.
    pub(crate) async fn wait_for_defragmentation(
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
}

struct StartQuery<'q> {
    runner: &'q BackupRunner,
    member: &'q MemberClient,
    status: &'q MemberStatus,
    defragmentation: &'q DefragmentationDetector,
    took: &'q StepTimings,
}

impl StartQuery<'_> {
    async fn run(&self) -> Result<RunStart> {
        let mut took = self.took.clone();
        took.end("prepare");
        let at = (self.runner.now)();
        let mut agreed = self
            .member
            .linearizable_revision_if_leader_known(self.status)
            .await?;
        while agreed.is_none() && self.defragmentation.is_running().await {
            self.runner
                .wait_for_defragmentation(self.defragmentation)
                .await?;
            agreed = self.member.linearizable_revision().await?;
        }
        Ok(RunStart { at, agreed, took })
    }

    /// Captures a transaction that the member commits after a linearizable read.
    async fn capture(&self, mut file: PreparedFile) -> Result<(CapturedFile, RunStart)> {
        let deadline = Instant::now() + COMMIT_TIMEOUT;
        while Instant::now() < deadline {
            check_not_stopped(&*self.runner.monitor)?;
            let mut start = self.run().await?;
            if start.agreed.is_none() {
                return Err(abandon_copy(
                    StreamReason::NoQuorum,
                    "a linearizable read failed",
                ));
            }
            let has_committed;
            (has_committed, file) = self
                .runner
                .watch_etcd_disk(move |_| Ok((file.wait_for_commit(COMMIT_WAIT_STEP)?, file)))
                .await?;
            if has_committed {
                let captured = self.runner.watch_etcd_disk(move |_| file.capture()).await?;
                start.took.end("ask");
                return Ok((captured, start));
            }
        }
        Err(abandon_copy(
            StreamReason::Idle,
            format!("no commit in {}s", COMMIT_TIMEOUT.as_secs()),
        ))
    }
}
