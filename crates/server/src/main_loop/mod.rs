//! Takes backups on schedule, staggers them across members and retries after failures.

use crate::backup_plan::{BackupPlan, DEFAULT_ORIGIN, ScheduleAndRetention};
use crate::run_failure::{RunFailure, classify};
use crate::state::ServerState;
use crate::state::inventory::has_passed;
use crate::supervisor::{self, locked};
use crate::tasks::change_log::{ChangeLogTask, FINAL_FLUSH_TIMEOUT};
use crate::tasks::defrag::Defragmenter;
use crate::tasks::scrub::ScrubTask;
use backup::node_discovery::{NodeBackupSettings, NodeDiscoveryOptions};
use backup::stop_signal::{StopSignal, StopSignalMonitor};
use backup::{BackupRunError, BackupRunEvent, BackupRunSettings, BackupRunner};
use disk::DiskWatchdog;
use disk::progress::NoopMonitor;
use etcd_client::MemberClient;
use futures::FutureExt;
use jiff::Timestamp;
use policy::failure_reason::FailureReason;
use policy::metadata::{Trigger, join_level_names};
use policy::quota::quota_warning;
use policy::retention::tiers::RetentionConfig;
use policy::schedule::cron;
use policy::schedule::defrag_window::DefragWindow;
use policy::schedule::scheduler::{Scheduler, SchedulerAction, retry_delay};
use policy::schedule::stagger;
use repository::directory::{Repository, ServerLock};
use repository::logbook::LogbookEvent;
use repository::logbook::event::{BackupFailureEvent, truncate_problem};
use repository::logbook::file::record_event;
use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, watch};

pub(crate) struct MainLoop {
    pub(crate) node: NodeDiscoveryOptions,
    /// Whether this server runs in a pod. A systemd service on the same node yields to a pod,
    /// because only a pod reports to the cluster.
    pub(crate) is_in_pod: bool,
    pub(crate) stop: StopSignal,
    /// Changes when an on-demand backup is requested.
    pub(crate) requests: watch::Receiver<u64>,
    pub(crate) disk: DiskWatchdog,
    /// The repositories whose disk hung during their last backup run.
    pub(crate) hung: Mutex<BTreeSet<PathBuf>>,
    pub(crate) state: Arc<ServerState>,
    /// The defragmentation window set by the flag.
    pub(crate) defragment_between: Option<DefragWindow>,
}

#[derive(PartialEq, Eq)]
enum RunEnd {
    /// The run succeeded, gave up or yielded to a server in a pod.
    Finished,
    /// The plan changed before all instances were backed up.
    PlanChanged,
}

const LOCK_POLL_INTERVAL: Duration = Duration::from_secs(5);

impl MainLoop {
    /// Follows the current plan until the server is stopped.
    pub(crate) async fn run(&self) {
        let mut plan = self.state.plan.subscribe();
        let mut lock = None;
        let mut requests = self.requests.clone();
        while !self.stop.is_requested() {
            let current = plan.borrow_and_update().clone();
            match current {
                BackupPlan::On(settings) => {
                    let scrub = ScrubTask {
                        backup_path: self.state.repository(),
                        stop: &self.stop,
                        is_active: &|| self.state.is_active(),
                        on_read: &|| self.state.request_scan(),
                        write_lock: &self.state.write_lock,
                        max_bytes_per_s: self.node.max_bytes_per_s,
                    };
                    let change_log = ChangeLogTask {
                        node: &self.node,
                        stop: &self.stop,
                        state: &self.state,
                        finish: Notify::new(),
                    };
                    let mut logging =
                        pin!(supervisor::supervise("change log", || change_log.run()));
                    let defragmenter = Defragmenter {
                        node: &self.node,
                        state: &self.state,
                        window: self.defragment_between,
                        zone: &settings.zone,
                    };
                    tokio::select! {
                        () = self.run_schedule(&settings, &mut plan, &mut requests, &mut lock) => {}
                        () = supervisor::supervise("backup scrub", || scrub.run()) => {}
                        () = &mut logging => {}
                        () = supervisor::supervise("defragmentation", || defragmenter.run()) => {}
                    }
                    change_log.finish.notify_one();
                    let _ = tokio::time::timeout(FINAL_FLUSH_TIMEOUT, logging).await;
                }
                BackupPlan::Loading => tokio::select! {
                    () = self.stop.wait() => {}
                    _ = plan.changed() => {}
                },
                BackupPlan::Off(reason) => {
                    lock = None;
                    tracing::info!("not taking backups: {reason}");
                    tokio::select! {
                        () = self.stop.wait() => {}
                        _ = plan.changed() => {}
                        () = self.watch_server_lock() => {}
                    }
                }
            }
        }
        tracing::info!("stopped");
    }

    /// Runs `work` on the backup directory without blocking on a hung disk.
    async fn in_backup_dir<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Path) -> T + Send + 'static,
    ) -> Result<T, disk::DiskHangError> {
        let path = self.state.repository().to_path_buf();
        self.disk
            .run("opening the backup directory", move || work(&path))
            .await
    }

    /// Polls the server lock, so that this server stops reporting while another one holds it.
    async fn watch_server_lock(&self) {
        loop {
            let is_held = self.in_backup_dir(ServerLock::is_held).await;
            self.state.set_standby(matches!(is_held, Ok(Ok(true))));
            tokio::time::sleep(LOCK_POLL_INTERVAL).await;
        }
    }

    /// Waits for the server lock, which keeps two servers from doubling the load on etcd. Returns
    /// `None` on a stop signal or a disk error; the backup run reports disk errors.
    async fn acquire_server_lock(&self) -> Option<ServerLock> {
        let mut reported = false;
        // The claim is held until this server acquires the lock.
        let mut claim = None;
        while !self.stop.is_requested() {
            let is_in_pod = self.is_in_pod;
            let try_lock = move |path: &Path| {
                if !is_in_pod && ServerLock::is_claimed(path)? {
                    return Ok(None);
                }
                ServerLock::try_acquire(path)
            };
            match self.in_backup_dir(try_lock).await {
                Ok(Ok(Some(lock))) => {
                    self.state.set_standby(false);
                    return Some(lock);
                }
                Ok(Ok(None)) => {
                    self.state.set_standby(true);
                    if !reported {
                        tracing::warn!(
                            repository = %self.state.repository().display(),
                            "another backup server is backing up this node; standing by \
                             until it exits"
                        );
                        reported = true;
                    }
                    if self.is_in_pod && claim.is_none() {
                        let claimed = self.in_backup_dir(ServerLock::claim).await;
                        claim = claimed.ok().and_then(Result::ok).flatten();
                    }
                    self.stop.sleep(LOCK_POLL_INTERVAL).await;
                }
                Ok(Err(error)) => {
                    tracing::warn!(
                        "cannot acquire the lock that prevents two backup servers from running on \
                         this node: {error}. Continuing without the lock; will retry before the \
                         next backup"
                    );
                    break;
                }
                Err(_) => break,
            }
        }
        self.state.set_standby(false);
        None
    }

    /// Returns whether this server must yield the server lock to one in a pod.
    async fn is_claimed_by_pod(&self) -> bool {
        let is_claimed = self.in_backup_dir(ServerLock::is_claimed);
        !self.is_in_pod && matches!(is_claimed.await, Ok(Ok(true)))
    }

    /// Waits until a server in a pod claims the server lock.
    async fn wait_for_pod_claim(&self) {
        while !self.is_claimed_by_pod().await {
            tokio::time::sleep(LOCK_POLL_INTERVAL).await;
        }
    }

    /// Acquires the server lock unless it is already held. Returns `false` if the plan has changed:
    /// the wait can take days, and an outdated retention policy must not delete backups.
    async fn ensure_server_lock(
        &self,
        lock: &mut Option<ServerLock>,
        plan: &watch::Receiver<BackupPlan>,
    ) -> bool {
        if lock.is_none() {
            *lock = self.acquire_server_lock().await;
        }
        !plan.has_changed().unwrap_or(false)
    }

    /// Takes backups according to `settings` until the plan changes.
    async fn run_schedule(
        &self,
        settings: &ScheduleAndRetention,
        plan: &mut watch::Receiver<BackupPlan>,
        requests: &mut watch::Receiver<u64>,
        lock: &mut Option<ServerLock>,
    ) {
        if !self.ensure_server_lock(lock, plan).await {
            return;
        }
        let ScheduleAndRetention {
            schedule_text,
            schedule,
            zone,
            keep,
        } = settings;
        let keep = *keep;
        let mut scheduler = Scheduler::new(schedule.clone(), zone.clone(), Timestamp::now());
        tracing::info!(
            schedule = schedule_text,
            timezone = zone.iana_name(),
            repository = %self.state.repository().display(),
            next_due = scheduler.next_due().map(tracing::field::display),
            "started"
        );
        if let Some(warning) = cron::surprising_schedule_warning(schedule_text) {
            tracing::warn!("schedule {warning}");
        }
        if self.missed_scheduled_run(&scheduler).await {
            tracing::info!("no up-to-date scheduled backup found; taking one now");
            self.back_up_all_instances(&mut scheduler, Trigger::CatchUp, keep, plan)
                .await;
        }
        while !self.stop.is_requested() && !plan.has_changed().unwrap_or(false) {
            let action = scheduler.poll(Timestamp::now());
            let is_due = matches!(action, SchedulerAction::Run(_));
            if !is_due {
                tokio::select! {
                    () = self.idle(action) => continue,
                    _ = plan.changed() => return,
                    () = self.wait_for_pod_claim() => {
                        *lock = None;
                        return;
                    }
                    // The request stays pending if the plan changes while waiting for the lock.
                    Ok(()) = requests.changed() => requests.mark_changed(),
                }
            }
            // After failures the next run is due immediately, so check for a claim here too.
            if self.is_claimed_by_pod().await {
                *lock = None;
                return;
            }
            if !self.ensure_server_lock(lock, plan).await {
                return;
            }
            // A due run serves a pending request too, so that back-to-back runs cannot starve it.
            let is_requested = requests.borrow_and_update().has_changed();
            let trigger = if is_requested {
                tracing::info!("taking an on-demand backup");
                Trigger::Request
            } else {
                Trigger::Schedule
            };
            let run = self.back_up_all_instances(&mut scheduler, trigger, keep, plan);
            if run.await == RunEnd::PlanChanged && is_requested {
                requests.mark_changed();
            }
        }
    }

    /// Waits until the scheduler must be polled again or the server is stopped.
    async fn idle(&self, action: SchedulerAction) {
        if let SchedulerAction::Wait(duration) = action {
            return self.stop.sleep(duration).await;
        }
        tracing::error!(
            "the schedule has no future runs; no scheduled backups will be taken until it is changed"
        );
        self.stop.wait().await;
    }

    /// Returns whether a backup was due while the server was stopped. Disk errors are left for the
    /// backup run to report.
    async fn missed_scheduled_run(&self, scheduler: &Scheduler) -> bool {
        let path = self.state.repository().to_path_buf();
        let find_newest = move || {
            let entries =
                Repository::open_as_owner(&path).and_then(|repository| repository.local_entries());
            let entries = entries.ok()?;
            let records = entries.iter().filter_map(|entry| entry.metadata());
            let own = records.filter(|record| record.origin == DEFAULT_ORIGIN);
            let start_times = own.map(|record| record.started_at);
            start_times
                .filter(|at| has_passed(*at, Timestamp::now()))
                .max()
        };
        let newest = self.disk.run("reading the backup directory", find_newest);
        scheduler.has_missed_run(newest.await.ok().flatten(), Timestamp::now())
    }

    /// Backs up each etcd instance on the node in turn. A plan change interrupts waiting, but not a
    /// backup in progress.
    async fn back_up_all_instances(
        &self,
        scheduler: &mut Scheduler,
        trigger: Trigger,
        keep: RetentionConfig,
        plan: &watch::Receiver<BackupPlan>,
    ) -> RunEnd {
        let others = self
            .back_up_main_instance(scheduler, trigger, keep, plan)
            .await;
        let is_complete = others.as_ref().is_some_and(Vec::is_empty);
        if !is_complete && plan.has_changed().unwrap_or(false) {
            return RunEnd::PlanChanged;
        }
        let Some(others) = others else {
            return RunEnd::Finished;
        };
        let names = others
            .iter()
            .map(|other| other.etcd.clone().unwrap_or_default());
        self.state.retain_additional_instances(&names.collect());
        for settings in others {
            self.back_up_additional_instance(settings, keep).await;
        }
        RunEnd::Finished
    }

    /// Backs up an additional etcd instance into its own repository. A failure is not retried until
    /// the next scheduled run, so that it cannot delay backups of the main instance.
    async fn back_up_additional_instance(
        &self,
        settings: BackupRunSettings,
        keep: RetentionConfig,
    ) {
        // Skip tiered retention. Data such as Events expires after an hour, so hourly backups would
        // share nothing and take space from the main instance's backups.
        let keep = RetentionConfig::without_tiers(keep.policy);
        let name = settings.etcd.clone().unwrap_or_default();
        let path = Repository::additional_etcd_root(self.state.repository(), &name);
        let result = self.back_up_into(&path, &settings, keep).await;
        if self.stop.is_requested() {
            return;
        }
        let problem = result.err().map(|error| {
            tracing::error!(
                etcd = name,
                reason = error.reason().name(),
                "backup failed: {error}; will retry at the next scheduled time"
            );
            error.to_string()
        });
        self.state.record_additional_run(&name, problem);
    }

    /// Backs up the main etcd instance, retrying until it succeeds or the next run is due. Returns
    /// the node's additional etcd instances if its configuration files could be read.
    async fn back_up_main_instance(
        &self,
        scheduler: &mut Scheduler,
        trigger: Trigger,
        keep: RetentionConfig,
        plan: &watch::Receiver<BackupPlan>,
    ) -> Option<Vec<BackupRunSettings>> {
        let mut plan = plan.clone();
        let period = scheduler.period(Timestamp::now());
        // The first attempt uses this result. A retry rereads the node's files, which may have
        // caused the failure.
        let node = self.discover(trigger.clone()).await;
        let delay = match &node {
            Ok(node) => self.stagger_delay(node, period).await,
            Err(_) => Duration::ZERO,
        };
        let mut discovered = Some(node);
        if !delay.is_zero() {
            tracing::info!(
                delay_s = delay.as_secs(),
                "delaying the backup to avoid overlapping with backups of other etcd members"
            );
            tokio::select! {
                () = self.stop.sleep(delay) => {}
                _ = plan.changed() => return None,
                () = self.wait_for_pod_claim() => return None,
            }
        }
        let mut others = None;
        let mut failures = 0;
        while !self.stop.is_requested() {
            self.state.record_attempt(Timestamp::now());
            let node = match discovered.take() {
                Some(node) => node,
                None => self.discover(trigger.clone()).await,
            };
            let result = match node {
                Ok(mut node) => {
                    others = Some(std::mem::take(&mut node.others));
                    self.run_once(node, keep).await
                }
                Err(failed) => {
                    self.record_discovery_failure(&failed).await;
                    Err(failed)
                }
            };
            match result {
                Ok(()) => {
                    self.state.record_success();
                    return others;
                }
                Err(_) if self.stop.is_requested() => return None,
                Err(failed) if failed.skip_retry => {
                    let (reason, problem) = (failed.reason, failed.problem);
                    tracing::error!(
                        reason = reason.name(),
                        "backup failed: {problem}; will retry at the next scheduled time"
                    );
                    self.state.record_failure(reason, problem);
                    return others;
                }
                Err(failed) => {
                    let (reason, problem) = (failed.reason, failed.problem);
                    failures += 1;
                    let retry = retry_delay(failures, period);
                    if reason != FailureReason::NoEtcd || self.state.has_backup() {
                        tracing::error!(
                            failures,
                            reason = reason.name(),
                            retry_s = retry.as_secs(),
                            "backup failed: {problem}"
                        );
                    } else if self.state.last_failure() != Some(reason) {
                        // Warn only once. Some machines never run etcd, such as those that only use
                        // the kubectl plugin.
                        tracing::warn!("{problem}; waiting for etcd to appear");
                    }
                    self.state.record_failure(reason, problem);
                    tokio::select! {
                        () = self.stop.sleep(retry) => {}
                        _ = plan.changed() => return None,
                        // The pod may have certificates that work.
                        () = self.wait_for_pod_claim() => return None,
                    }
                    // The next run takes over with a new failure count.
                    let next_due = scheduler.next_due();
                    if next_due.is_some_and(|due| due <= Timestamp::now()) {
                        return others;
                    }
                }
            }
        }
        others
    }

    /// Returns how long to delay this member's backup to stagger it with the other members.
    async fn stagger_delay(&self, node: &NodeBackupSettings, period: Duration) -> Duration {
        // The run queries the member again, because the leader may change during the delay.
        let query = async {
            let member = MemberClient::connect(&node.main.connection).await.ok()?;
            // A learner refuses to list the members, and etcd counts that as a failed request.
            let status = member.status().await.ok().filter(|own| !own.learner)?;
            let members = member.members().await.ok()?;
            let voters = members.iter().filter(|peer| !peer.learner);
            let voters: Vec<_> = voters.map(|peer| peer.id).collect();
            Some(stagger::start_delay(
                &voters,
                status.member_id,
                status.leader,
                status.db_bytes,
                period,
            ))
        };
        // If the member is unreachable, the backup run reports the error.
        tokio::select! {
            delay = query => delay.unwrap_or_default(),
            () = self.stop.wait() => Duration::ZERO,
        }
    }

    /// Discovers the node's etcd instances from its configuration files.
    async fn discover(&self, trigger: Trigger) -> Result<NodeBackupSettings, RunFailure> {
        let node = self.node.clone();
        let reading = move || node.backup_settings(DEFAULT_ORIGIN, trigger);
        let read = self.disk.run("reading the node's files", reading).await;
        let read = read.map_err(BackupRunError::DiskHang)?;
        read.map_err(|problem| RunFailure {
            reason: problem.reason,
            problem: problem.short,
            skip_retry: false,
        })
    }

    /// Records a discovery failure in the logbook. A backup run records its own failures.
    async fn record_discovery_failure(&self, failed: &RunFailure) {
        // A node without etcd has no backups, so it needs no logbook.
        if failed.reason == FailureReason::NoEtcd {
            return;
        }
        let event = LogbookEvent::Failure(BackupFailureEvent {
            reason: failed.reason.name().into(),
            problem: truncate_problem(&failed.problem),
        });
        let path = self.state.repository().to_path_buf();
        let writing = move || record_event(&path, event);
        if let Ok(Some(problem)) = self.disk.run("writing the logbook", writing).await {
            tracing::warn!("{problem}");
        }
    }

    async fn run_once(
        &self,
        mut node: NodeBackupSettings,
        keep: RetentionConfig,
    ) -> Result<(), RunFailure> {
        node.main.source = self.state.source.borrow().unwrap_or(node.main.source);
        let result = self
            .back_up_into(self.state.repository(), &node.main, keep)
            .await;
        result.map_err(|error| classify(error, node.is_guessed))
    }

    /// Takes a backup in the repository at `path`.
    async fn back_up_into(
        &self,
        path: &Path,
        settings: &BackupRunSettings,
        keep: RetentionConfig,
    ) -> Result<(), BackupRunError> {
        let root = path.to_path_buf();
        let opening = move || Repository::create(&root);
        let repository = self.disk.run("opening the backup directory", opening).await;
        let repository = repository
            .map_err(BackupRunError::DiskHang)?
            .map_err(BackupRunError::Repository)?;
        let state = self.state.clone();
        let runner = BackupRunner {
            repository,
            has_hung: locked(&self.hung).contains(path),
            disk: self.disk.clone(),
            now: Timestamp::now,
            monitor: Arc::new(StopSignalMonitor(self.stop.clone(), NoopMonitor)),
            on_event: Arc::new(move |event: BackupRunEvent| state.record_event(&event)),
        };
        let _guard = tokio::select! {
            guard = self.state.write_lock.lock() => guard,
            () = self.stop.wait() => return Err(BackupRunError::Stopped),
        };
        let run = AssertUnwindSafe(self.stop.run_until_stopped(runner.run(settings, keep)));
        let result = run.catch_unwind().await.unwrap_or(Err(BackupRunError::Bug));
        match &result {
            Ok(_) => locked(&self.hung).remove(path),
            Err(BackupRunError::DiskHang(_)) => locked(&self.hung).insert(path.into()),
            Err(_) => false,
        };
        let result = result?;
        let record = &result.record;
        if path == self.state.repository() {
            self.state.record_source(record);
        }
        tracing::info!(
            backup = %result.path.display(),
            revision = record.snapshot.revision,
            keys = record.snapshot.total_keys,
            size_bytes = record.snapshot.size_bytes,
            written_bytes = record.written_on_disk_bytes(),
            source = record.source.name(),
            source_reason = record.source_reason,
            verified = join_level_names(&record.verified, ","),
            took_ms = record.took_ms.values().sum::<u64>(),
            "backup completed"
        );
        let space = quota_warning(
            record.snapshot.size_bytes,
            record.space.as_ref(),
            Timestamp::now(),
        );
        for warning in space.iter().chain(&record.warnings) {
            tracing::warn!("{warning}");
        }
        for problem in &record.archive_missing {
            tracing::error!("the control-plane archive is incomplete: {problem}");
        }
        for problem in record.omissions() {
            tracing::error!("{problem}");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
