//! Takes backups on schedule, staggers them across members and retries after failures.

use crate::plan::{ORIGIN, Plan, Settings};
use crate::run_failure::{RunFailure, classify};
use crate::state::ServerState;
use crate::state::inventory::has_come;
use crate::supervisor;
use crate::tasks::change_log::{ChangeLogTask, FINAL_FLUSH_TIMEOUT};
use crate::tasks::defrag::Defragmenter;
use crate::tasks::scrub::Scrub;
use backup::node::{NodeOptions, NodeRuns};
use backup::stop::{Stop, UntilStopped};
use backup::{RunError, RunEvent, RunSettings, Runner};
use disk::Disk;
use disk::progress::Silent;
use etcd_client::MemberClient;
use futures::FutureExt;
use jiff::Timestamp;
use policy::failure_reason::Reason;
use policy::metadata::{Trigger, names_of};
use policy::quota::usage::warning;
use policy::retention::tiers::Keep;
use policy::schedule::cron;
use policy::schedule::defrag_window::Window;
use policy::schedule::scheduler::{Agenda, Next, retry_delay};
use policy::schedule::stagger;
use repository::directory::{Repository, Seat};
use repository::logbook::Event;
use repository::logbook::event::{Failure, short};
use repository::logbook::file::note_in;
use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, watch};

pub(crate) struct MainLoop {
    pub(crate) node: NodeOptions,
    pub(crate) backup_path: PathBuf,
    /// Whether this server runs in a pod. A systemd service on the same node yields to a pod,
    /// because only a pod reports to the cluster.
    pub(crate) is_in_pod: bool,
    pub(crate) stop: Stop,
    /// Changes when an on-demand backup is requested.
    pub(crate) requests: watch::Receiver<u64>,
    pub(crate) disk: Disk,
    /// The repositories whose disk hung during their last backup run.
    pub(crate) hung: Mutex<BTreeSet<PathBuf>>,
    pub(crate) state: Arc<ServerState>,
    /// Held during any change to the repository, such as a backup run or a repair.
    pub(crate) writes: Arc<tokio::sync::Mutex<()>>,
    /// The defragmentation window set by the flag.
    pub(crate) defragment_between: Option<Window>,
}

const SEAT_AGAIN: Duration = Duration::from_secs(5);

/// Waits for a change. Never returns if the sender has been dropped.
async fn changed<T>(receiver: &mut watch::Receiver<T>) {
    if receiver.changed().await.is_err() {
        std::future::pending().await
    }
}

impl MainLoop {
    /// Follows the current plan until the server is stopped.
    pub(crate) async fn run(&self, mut plan: watch::Receiver<Plan>) {
        let mut seat = None;
        let mut requests = self.requests.clone();
        while !self.stop.wanted() {
            let current = plan.borrow_and_update().clone();
            match current {
                Plan::On(settings) => {
                    let scrub = Scrub {
                        backup_path: &self.backup_path,
                        stop: &self.stop,
                        is_ours: &|| self.state.reports(),
                        on_read: &|| self.state.look_again(),
                        writes: &self.writes,
                        max_bytes_per_s: self.node.max_bytes_per_s,
                    };
                    let change_log = ChangeLogTask {
                        node: &self.node,
                        backup_path: &self.backup_path,
                        stop: &self.stop,
                        state: &self.state,
                        writes: &self.writes,
                        finish: Notify::new(),
                    };
                    let mut logging =
                        pin!(supervisor::supervise("change log", || change_log.run()));
                    let defragmenter = Defragmenter {
                        node: &self.node,
                        backup_path: &self.backup_path,
                        state: &self.state,
                        writes: &self.writes,
                        window: self.defragment_between,
                        zone: &settings.zone,
                    };
                    tokio::select! {
                        () = self.follow(&settings, &mut plan, &mut requests, &mut seat) => {}
                        () = supervisor::supervise("backup scrub", || scrub.run()) => {}
                        () = &mut logging => {}
                        () = supervisor::supervise("defragmentation", || defragmenter.run()) => {}
                    }
                    change_log.finish.notify_one();
                    let _ = tokio::time::timeout(FINAL_FLUSH_TIMEOUT, logging).await;
                }
                Plan::Reading => tokio::select! {
                    () = self.stop.wait() => {}
                    () = changed(&mut plan) => {}
                },
                Plan::Off(why) => {
                    seat = None;
                    tracing::info!("not taking backups: {why}");
                    tokio::select! {
                        () = self.stop.wait() => {}
                        () = changed(&mut plan) => {}
                        () = self.watch_seat() => {}
                    }
                }
            }
        }
        tracing::info!("stopped");
    }

    /// Polls the server lock, so that this server stops reporting while another one holds it.
    async fn watch_seat(&self) {
        loop {
            let path = self.backup_path.clone();
            let asking = move || Seat::is_taken(&path);
            let is_taken = self.disk.run("opening the backup directory", asking).await;
            self.state.set_standby(matches!(is_taken, Ok(Ok(true))));
            tokio::time::sleep(SEAT_AGAIN).await;
        }
    }

    /// Waits for the server lock, which keeps two servers from doubling the load on etcd. Returns
    /// `None` on a stop signal or a disk error; the backup run reports disk errors.
    async fn take_seat(&self) -> Option<Seat> {
        let mut reported = false;
        // The claim is held until this server acquires the lock.
        let mut claim = None;
        while !self.stop.wanted() {
            let path = self.backup_path.clone();
            let is_in_pod = self.is_in_pod;
            let taking = move || match !is_in_pod && Seat::is_claimed(&path)? {
                true => Ok(None),
                false => Seat::take(&path),
            };
            let taken = self.disk.run("opening the backup directory", taking).await;
            match taken {
                Ok(Ok(Some(seat))) => {
                    self.state.set_standby(false);
                    return Some(seat);
                }
                Ok(Ok(None)) => {
                    self.state.set_standby(true);
                    if !reported {
                        tracing::warn!(
                            repository = %self.backup_path.display(),
                            "another backup server is backing up this node; standing by \
                             until it exits"
                        );
                        reported = true;
                    }
                    if self.is_in_pod && claim.is_none() {
                        let path = self.backup_path.clone();
                        let claiming = move || Seat::claim(&path);
                        let claimed = self
                            .disk
                            .run("opening the backup directory", claiming)
                            .await;
                        claim = claimed.ok().and_then(Result::ok).flatten();
                    }
                    self.stop.sleep(SEAT_AGAIN).await;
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
        if self.is_in_pod {
            return false;
        }
        let path = self.backup_path.clone();
        let asking = move || Seat::is_claimed(&path);
        let asked = self.disk.run("opening the backup directory", asking).await;
        matches!(asked, Ok(Ok(true)))
    }

    /// Waits until a server in a pod claims the server lock.
    async fn claimed_by_pod(&self) {
        while !self.is_claimed_by_pod().await {
            tokio::time::sleep(SEAT_AGAIN).await;
        }
    }

    /// Acquires the server lock unless it is already held. Returns `false` if the plan has changed:
    /// the wait can take days, and an outdated retention policy must not delete backups.
    async fn take_missing_seat(
        &self,
        seat: &mut Option<Seat>,
        plan: &watch::Receiver<Plan>,
    ) -> bool {
        if seat.is_none() {
            *seat = self.take_seat().await;
        }
        !plan.has_changed().unwrap_or(false)
    }

    /// Takes backups according to `settings` until the plan changes.
    async fn follow(
        &self,
        settings: &Settings,
        plan: &mut watch::Receiver<Plan>,
        requests: &mut watch::Receiver<u64>,
        seat: &mut Option<Seat>,
    ) {
        if !self.take_missing_seat(seat, plan).await {
            return;
        }
        let Settings {
            schedule_text,
            schedule,
            zone,
            keep,
        } = settings;
        let keep = *keep;
        let mut agenda = Agenda::new(schedule.clone(), zone.clone(), Timestamp::now());
        tracing::info!(
            schedule = schedule_text,
            timezone = zone.iana_name(),
            repository = %self.backup_path.display(),
            next_due = agenda.next_due().map(tracing::field::display),
            "started"
        );
        if let Some(warning) = cron::unexpected(schedule_text) {
            tracing::warn!("schedule {warning}");
        }
        if self.missed(&agenda).await {
            tracing::info!("no up-to-date scheduled backup found; taking one now");
            self.run_all(&mut agenda, Trigger::CatchUp, keep, plan)
                .await;
        }
        while !self.stop.wanted() && !plan.has_changed().unwrap_or(false) {
            match agenda.ask(Timestamp::now()) {
                Next::Run(_) => {
                    // After failures the next run is due immediately, so check for a claim here
                    // too.
                    if self.is_claimed_by_pod().await {
                        *seat = None;
                        return;
                    }
                    if !self.take_missing_seat(seat, plan).await {
                        return;
                    }
                    self.run_all(&mut agenda, Trigger::Schedule, keep, plan)
                        .await;
                }
                Next::Wait(duration) => tokio::select! {
                    () = self.stop.sleep(duration) => {}
                    () = changed(plan) => return,
                    () = self.claimed_by_pod() => {
                        *seat = None;
                        return;
                    }
                    () = changed(requests) => {
                        if !self.take_missing_seat(seat, plan).await {
                            return;
                        }
                        tracing::info!("taking an on-demand backup");
                        self.run_all(&mut agenda, Trigger::Request, keep, plan).await;
                    }
                },
                Next::Never => {
                    tracing::error!("the schedule has no future runs; idling until stopped");
                    tokio::select! {
                        () = self.stop.wait() => {}
                        () = changed(plan) => return,
                    }
                }
            }
        }
    }

    /// Returns whether a backup was due while the server was stopped. Disk errors are left for the
    /// backup run to report.
    async fn missed(&self, agenda: &Agenda) -> bool {
        let path = self.backup_path.clone();
        let looking = move || {
            let entries = Repository::open_own(&path).and_then(|all| all.local_entries());
            let own = entries.ok()?.into_iter().filter_map(|entry| {
                let record = entry.record().filter(|record| record.origin == ORIGIN);
                let started_at = record.map(|record| record.started_at);
                started_at.filter(|at| has_come(*at, Timestamp::now()))
            });
            own.max()
        };
        let newest = self.disk.run("reading the backup directory", looking).await;
        agenda.missed(newest.ok().flatten(), Timestamp::now())
    }

    /// Backs up each etcd instance on the node in turn. A plan change interrupts waiting, but not a
    /// backup in progress.
    async fn run_all(
        &self,
        agenda: &mut Agenda,
        trigger: Trigger,
        keep: Keep,
        plan: &watch::Receiver<Plan>,
    ) {
        let others = self.take_turn_and_run(agenda, trigger, keep, plan).await;
        let Some(others) = others.filter(|_| !plan.has_changed().unwrap_or(false)) else {
            return;
        };
        let names = others
            .iter()
            .map(|other| other.etcd.clone().unwrap_or_default());
        self.state.others_are(&names.collect());
        for settings in others {
            self.run_other(settings, keep).await;
        }
    }

    /// Backs up an additional etcd instance into its own repository. A failure is not retried until
    /// the next scheduled run, so that it cannot delay backups of the main instance.
    async fn run_other(&self, settings: RunSettings, keep: Keep) {
        // Skip tiered retention. Data such as Events expires after an hour, so hourly backups would
        // share nothing and take space from the main instance's backups.
        let keep = Keep::newest(keep.policy);
        let name = settings.etcd.clone().unwrap_or_default();
        let path = Repository::of_other_etcd(&self.backup_path, &name);
        let made = self.run_in(&path, &settings, keep).await;
        if self.stop.wanted() {
            return;
        }
        let problem = made.err().map(|error| {
            tracing::error!(
                etcd = name,
                reason = error.reason().name(),
                "backup failed: {error}; will retry at the next scheduled time"
            );
            error.to_string()
        });
        self.state.other_ended(&name, problem);
    }

    /// Backs up the main etcd instance, retrying until it succeeds or the next run is due. Returns
    /// the node's additional etcd instances if its configuration files could be read.
    async fn take_turn_and_run(
        &self,
        agenda: &mut Agenda,
        trigger: Trigger,
        keep: Keep,
        plan: &watch::Receiver<Plan>,
    ) -> Option<Vec<RunSettings>> {
        let mut plan = plan.clone();
        let period = agenda.period(Timestamp::now());
        // The first attempt uses this result. A retry rereads the node's files, which may have
        // caused the failure.
        let node = self.discover(trigger.clone()).await;
        let delay = match &node {
            Ok(node) => self.turn(node, period).await,
            Err(_) => Duration::ZERO,
        };
        let mut found = Some(node);
        if !delay.is_zero() {
            tracing::info!(
                delay_s = delay.as_secs(),
                "delaying the backup to avoid overlapping with backups of other etcd members"
            );
            tokio::select! {
                () = self.stop.sleep(delay) => {}
                () = changed(&mut plan) => return None,
                () = self.claimed_by_pod() => return None,
            }
        }
        let mut others = None;
        let mut failures = 0;
        while !self.stop.wanted() {
            self.state.attempt(Timestamp::now());
            let node = match found.take() {
                Some(node) => node,
                None => self.discover(trigger.clone()).await,
            };
            let made = match node {
                Ok(mut node) => {
                    others = Some(std::mem::take(&mut node.others));
                    self.run_once(node, keep).await
                }
                Err(failed) => {
                    self.log(&failed).await;
                    Err(failed)
                }
            };
            match made {
                Ok(()) => {
                    self.state.success();
                    return others;
                }
                Err(_) if self.stop.wanted() => return None,
                Err(RunFailure {
                    reason,
                    problem,
                    waits_for_the_next_run: true,
                }) => {
                    tracing::error!(
                        reason = reason.name(),
                        "backup failed: {problem}; will retry at the next scheduled time"
                    );
                    self.state.failure(reason, problem);
                    return others;
                }
                Err(RunFailure {
                    reason, problem, ..
                }) => {
                    failures += 1;
                    let retry = retry_delay(failures, period);
                    if reason != Reason::NoEtcd || self.state.has_backup() {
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
                    self.state.failure(reason, problem);
                    tokio::select! {
                        () = self.stop.sleep(retry) => {}
                        () = changed(&mut plan) => return None,
                        // The pod may have certificates that work.
                        () = self.claimed_by_pod() => return None,
                    }
                    // The next run takes over with a new failure count.
                    if agenda.next_due().is_some_and(|due| due <= Timestamp::now()) {
                        return others;
                    }
                }
            }
        }
        others
    }

    /// Returns how long to delay this member's backup to stagger it with the other members.
    async fn turn(&self, node: &NodeRuns, period: Duration) -> Duration {
        // The run queries the member again, because the leader may change during the delay.
        let known = async {
            let member = MemberClient::connect(&node.main.connection).await.ok()?;
            // A learner refuses to list the members, and etcd counts that as a failed request.
            let status = member.status().await.ok().filter(|own| !own.learner)?;
            let voters: Vec<_> = member
                .members()
                .await
                .ok()?
                .iter()
                .filter(|peer| !peer.learner)
                .map(|peer| peer.id)
                .collect();
            Some(stagger::delay(
                &voters,
                status.member_id,
                status.leader,
                status.db_bytes,
                period,
            ))
        };
        // If the member is unreachable, the backup run reports the error.
        tokio::select! {
            delay = known => delay.unwrap_or_default(),
            () = self.stop.wait() => Duration::ZERO,
        }
    }

    /// Discovers the node's etcd instances from its configuration files.
    async fn discover(&self, trigger: Trigger) -> Result<NodeRuns, RunFailure> {
        let node = self.node.clone();
        let reading = move || node.runs(ORIGIN, trigger);
        let read = self.disk.run("reading the node's files", reading).await;
        let read = read.map_err(RunError::DiskHangs)?;
        read.map_err(|problem| RunFailure {
            reason: problem.reason,
            problem: problem.short,
            waits_for_the_next_run: false,
        })
    }

    /// Records a discovery failure in the logbook. A backup run records its own failures.
    async fn log(&self, failed: &RunFailure) {
        // A node without etcd has no backups, so it needs no logbook.
        if failed.reason == Reason::NoEtcd {
            return;
        }
        let event = Event::Failure(Failure {
            reason: failed.reason.name().into(),
            problem: short(&failed.problem),
        });
        let path = self.backup_path.clone();
        let writing = move || note_in(&path, event);
        if let Ok(Some(problem)) = self.disk.run("writing the logbook", writing).await {
            tracing::warn!("{problem}");
        }
    }

    async fn run_once(&self, mut node: NodeRuns, keep: Keep) -> Result<(), RunFailure> {
        node.main.source = self.state.source.borrow().clone().or(node.main.source);
        let made = self.run_in(&self.backup_path, &node.main, keep).await;
        made.map_err(|error| classify(error, node.is_guessed))
    }

    fn hung(&self) -> MutexGuard<'_, BTreeSet<PathBuf>> {
        self.hung.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a backup in the repository at `path`.
    async fn run_in(
        &self,
        path: &Path,
        settings: &RunSettings,
        keep: Keep,
    ) -> Result<(), RunError> {
        let root = path.to_path_buf();
        let opening = move || Repository::create(&root);
        let repository = self.disk.run("opening the backup directory", opening).await;
        let repository = repository
            .map_err(RunError::DiskHangs)?
            .map_err(RunError::Repository)?;
        let state = self.state.clone();
        let runner = Runner {
            repository,
            has_hung: self.hung().contains(path),
            disk: self.disk.clone(),
            now: Timestamp::now,
            monitor: Arc::new(UntilStopped(self.stop.clone(), Silent)),
            on_event: Arc::new(move |event: RunEvent| state.record_event(&event)),
        };
        let _turn = tokio::select! {
            turn = self.writes.lock() => turn,
            () = self.stop.wait() => return Err(RunError::Stopped),
        };
        let run = AssertUnwindSafe(self.stop.or_end(runner.run(settings, keep)));
        let made = run.catch_unwind().await.unwrap_or(Err(RunError::Bug));
        match &made {
            Ok(_) => self.hung().remove(path),
            Err(RunError::DiskHangs(_)) => self.hung().insert(path.into()),
            Err(_) => false,
        };
        let made = made?;
        let record = &made.record;
        tracing::info!(
            backup = %made.path.display(),
            revision = record.snapshot.revision,
            keys = record.snapshot.total_keys,
            size_bytes = record.snapshot.size_bytes,
            written_bytes = record.written_on_disk_bytes(),
            source = record.source.name(),
            source_reason = record.source_reason,
            verified = names_of(&record.verified, ","),
            took_ms = record.took_ms.values().sum::<u64>(),
            "backup completed"
        );
        let space = warning(
            record.snapshot.size_bytes,
            record.space.as_ref(),
            Timestamp::now(),
        );
        for warning in space.iter().chain(&record.warnings) {
            tracing::warn!("{warning}");
        }
        for what in &record.archive_missing {
            tracing::error!("the control-plane archive is incomplete: {what}");
        }
        for what in record.omissions() {
            tracing::error!("{what}");
        }
        Ok(())
    }
}
