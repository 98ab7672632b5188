//! Keeps the change log up to date from a watch on the member, or from each new backup while there
//! is no watch.
//!
//! A change log failure never fails a backup.

use crate::backup_plan::DEFAULT_ORIGIN;
use crate::state::ServerState;
use crate::state::recovery_points::LogProgress;
use backup::change_feed::follower::{ChangeFeedConnection, ChangeFeedFollower};
use backup::has_space_beside_backup;
use backup::node_discovery::NodeDiscoveryOptions;
use backup::stop_signal::{StopSignal, StopSignalMonitor};
use disk::DiskWatchdog;
use disk::progress::{NoopMonitor, SharedMonitor};
use jiff::Timestamp;
use policy::metadata::Trigger;
use policy::schedule::scheduler::retry_delay;
use repository::change_log::{
    ChangeLog, ChangeLogError, ChangeLogSyncRequests, IngestSummary, ingest_backup, run_maintenance,
};
use repository::directory::Repository;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{MutexGuard, Notify};
use tokio::task::JoinHandle;

/// How often the server checks the member and polls for flush requests from commands.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Each flush creates a segment and calls fsync four times on a disk that etcd may share.
const FLUSH_INTERVAL: Duration = Duration::from_secs(60);
/// How long the change log has to write its pending changes when the server stops.
pub(crate) const FINAL_FLUSH_TIMEOUT: Duration = Duration::from_secs(3);
/// No new merge starts after this long, so that a backlog of merges is spread out.
const MERGE_TIME_BUDGET: Duration = Duration::from_secs(10);
/// The longest delay before a snapshot that a waiting command tolerates. Longer delays are reported
/// to the command.
const MAX_SILENT_DELAY: Duration = Duration::from_secs(8);
const UNRECORDED_BREAK_MESSAGE: &str = "etcd was restored or its history was compacted; the change log will \
    resume with the next write to etcd";

/// Returns the flush interval, which tests can override in debug builds.
fn flush_interval() -> Duration {
    #[cfg(debug_assertions)]
    if let Ok(seconds) = std::env::var("LIFEBOAT_TEST_READ_CHANGES_EVERY_S") {
        return Duration::from_secs(seconds.parse().unwrap_or(1));
    }
    FLUSH_INTERVAL
}

pub(crate) struct ChangeLogTask<'s> {
    pub(crate) node: &'s NodeDiscoveryOptions,
    pub(crate) stop: &'s StopSignal,
    pub(crate) state: &'s ServerState,
    /// Asks [`Self::run`] to write the pending changes and return.
    pub(crate) finish: Notify,
}

#[derive(Default)]
struct TaskState {
    /// A separate watchdog, so that a hang in this task does not fail backups.
    disk: DiskWatchdog,
    follower: Option<ChangeFeedFollower>,
    /// Merges run in the background, so that no flush waits for one.
    maintenance: Option<JoinHandle<Result<(), ChangeLogError>>>,
    /// The newest backup that the log has tried to read.
    backup: Option<String>,
    /// Why the log cannot continue without a snapshot.
    snapshot_reason: Option<String>,
    limit: CatchUpLimit,
    /// A persistent error that suspends snapshots until the log has read a new backup.
    persistent_problem: Option<String>,
    /// Whether the current attempt has brought the log up to date.
    is_current: bool,
    failures: u32,
    /// The last problem logged, to avoid repeating it.
    logged: Option<String>,
}

/// Why an attempt to follow the member ended.
enum Interruption {
    /// The server is on standby or not ready. Backup runs report any underlying problem.
    NotReady,
    /// A snapshot is needed, and is allowed after this delay.
    RateLimited(Duration),
    /// A snapshot is needed, but would fail again with this problem.
    WaitingForBackup(String),
    Failed(ChangeLogError),
}

impl<E: Into<ChangeLogError>> From<E> for Interruption {
    fn from(error: E) -> Self {
        Interruption::Failed(error.into())
    }
}

/// Formats `problem` without the duration of a disk hang, so that it is logged only once.
fn problem_message(problem: &ChangeLogError) -> String {
    match problem {
        ChangeLogError::DiskHang(error) => error.as_first_reported().to_string(),
        problem => problem.to_string(),
    }
}

impl ChangeLogTask<'_> {
    /// Runs until `finish` is notified.
    pub(crate) async fn run(&self) {
        let mut state = TaskState::default();
        // After a stop signal, the final flush runs while any backup is still shutting down.
        let is_finished = tokio::select! {
            () = self.follow_with_retries(&mut state) => false,
            () = self.stop.wait() => false,
            () = self.finish.notified() => true,
        };
        let _ = tokio::time::timeout(FINAL_FLUSH_TIMEOUT, self.close_watch(&mut state)).await;
        if !is_finished {
            self.finish.notified().await;
        }
    }

    async fn follow_with_retries(&self, state: &mut TaskState) {
        self.state.wait_for_first_scan().await;
        loop {
            state.is_current = false;
            let Err(interruption) = self.follow(state).await;
            self.close_watch(state).await;
            let (delay, problem) = match interruption {
                Interruption::NotReady | Interruption::Failed(ChangeLogError::Stopped) => {
                    (POLL_INTERVAL, "the backup server is not ready".into())
                }
                Interruption::RateLimited(delay) => {
                    let reason = state.snapshot_reason.as_deref().unwrap_or_default();
                    let seconds = delay.as_secs();
                    let problem = format!("{reason}; the change log will catch up in {seconds}s");
                    (delay, problem)
                }
                Interruption::WaitingForBackup(problem) => (FLUSH_INTERVAL, problem),
                Interruption::Failed(error) if error.requires_snapshot() => {
                    state.snapshot_reason = Some(error.to_string());
                    continue;
                }
                // Reconnect immediately. A persistent problem resurfaces in the next attempt.
                Interruption::Failed(ChangeLogError::Paused) => continue,
                Interruption::Failed(_) if state.is_current => continue,
                Interruption::Failed(error) => {
                    state.failures = state.failures.saturating_add(1);
                    self.report_problem(state, &error);
                    // Reconnecting soon after an etcd restart is cheap and avoids a snapshot.
                    let delay = if error.is_refused_connection() {
                        POLL_INTERVAL
                    } else {
                        retry_delay(state.failures, 4 * flush_interval())
                    };
                    (delay, problem_message(&error))
                }
            };
            if self.state.is_active() {
                answer_flush_requests(self.flush_requests(state).await, Some(problem), &state.disk)
                    .await;
            }
            self.wait(state, delay).await;
        }
    }

    /// Waits until `delay` has elapsed, a new backup exists or a command requests a flush.
    async fn wait(&self, state: &mut TaskState, delay: Duration) {
        let until = Instant::now() + delay;
        let mut scans = self.state.subscribe_to_scans();
        while Instant::now() < until {
            let _ = tokio::time::timeout(POLL_INTERVAL, scans.changed()).await;
            let newest = self.state.newest_backup().map(|newest| newest.name);
            let is_new = newest.is_some() && newest != state.backup;
            if self.state.is_active() && (is_new || !self.flush_requests(state).await.is_empty()) {
                return;
            }
        }
    }

    async fn follow(
        &self,
        state: &mut TaskState,
    ) -> Result<std::convert::Infallible, Interruption> {
        let rejections = self.state.log_rejections.subscribe();
        let log = self.start_watch(state).await?;
        let watch_opened_at = Timestamp::now();
        let mut flushed_at: Option<Instant> = None;
        let mut stalled_since: Option<Instant> = None;
        while self.state.is_active() {
            // The watch may have caused the mismatch, and a snapshot may replace the lost changes.
            if rejections.has_changed().unwrap_or(false) {
                return Err(ChangeLogError::NeedsSnapshot.into());
            }
            // Read requests before syncing, so that the flush covers all changes made before them.
            let requests = self.flush_requests(state).await;
            let Some(follower) = &mut state.follower else {
                break;
            };
            if let Some(newest) = self.state.newest_backup() {
                follower.check_origin(&newest.record)?;
            }
            follower.set_excluded_prefixes(self.state.change_log_exclusions());
            let interval = self
                .state
                .change_upload_interval()
                .unwrap_or_else(flush_interval);
            let is_due = flushed_at.is_none_or(|at| at.elapsed() >= interval);
            flushed_at = flushed_at.filter(|_| !is_due).or(Some(Instant::now()));
            let (checkpoint, stall) = match follower.sync(is_due).await {
                Ok(checkpoint) => (checkpoint, None),
                // The watch stays open. If the member is gone, the connection times out.
                Err(error) if error.is_stalled_member() => (None, Some(error)),
                Err(error) => return Err(error.into()),
            };
            let is_news = is_due || stall.is_some() != stalled_since.is_some();
            stalled_since = stall.as_ref().and(stalled_since.or(Some(Instant::now())));
            if is_news || !requests.is_empty() {
                warn_about_breaks(&follower.flush().await?);
                let unrecorded = follower
                    .has_unrecorded_break()
                    .then(|| UNRECORDED_BREAK_MESSAGE.into());
                let problem = stall.as_ref().map(problem_message).or(unrecorded);
                answer_flush_requests(requests, problem, &state.disk).await;
            }
            if is_news {
                let incarnation = follower.incarnation();
                self.state.log_progress.send_replace(Some(LogProgress {
                    incarnation,
                    watch_opened_at,
                    restore: follower.restore(),
                    keyless_entries: follower.keyless_entries(),
                    checkpoint,
                }));
            }
            // An election or a short defragmentation is not a problem.
            let is_persistent = stalled_since.is_some_and(|at| at.elapsed() >= flush_interval());
            self.report_maintenance(state, stall.filter(|_| is_persistent))
                .await;
            if is_due {
                (state.is_current, state.failures) = (true, 0);
                state
                    .maintenance
                    .get_or_insert_with(|| tokio::spawn(self.tidy(&log, &state.disk)));
            }
            if let Some(follower) = &mut state.follower {
                let until_due =
                    interval.saturating_sub(flushed_at.map_or(interval, |at| at.elapsed()));
                follower.follow(until_due.min(POLL_INTERVAL)).await?;
            }
        }
        Err(Interruption::NotReady)
    }

    /// Updates the reported problem once the maintenance has finished. A stall takes precedence.
    async fn report_maintenance(&self, state: &mut TaskState, stall: Option<ChangeLogError>) {
        let Some(task) = state.maintenance.take_if(|task| task.is_finished()) else {
            return;
        };
        match stall.map_or(task.await.unwrap_or(Err(ChangeLogError::Stopped)), Err) {
            Ok(()) => {
                state.logged = None;
                self.state.set_change_log_problem(None);
            }
            Err(ChangeLogError::Stopped) => {}
            Err(error) => self.report_problem(state, &error),
        }
    }

    /// Opens the log and imports the newest backup, unless it has already been read.
    async fn open(&self, state: &mut TaskState) -> Result<(Repository, ChangeLog), Interruption> {
        if !self.state.is_active() {
            return Err(Interruption::NotReady);
        }
        let newest = self.state.newest_backup();
        let has_backup = newest.is_some();
        let unread = newest.filter(|newest| state.backup.as_ref() != Some(&newest.name));
        if let Some(unread) = &unread {
            state.backup = Some(unread.name.clone());
        }
        let disk = state.disk.clone();
        let path = self.state.repository().to_path_buf();
        let open = move || {
            let repository = Repository::open(&path).ok()?;
            // A new log waits for the first backup rather than take a second snapshot.
            let can_start =
                has_backup || ChangeLog::for_repository(&repository).key_index().is_some();
            can_start.then_some(repository)
        };
        let repository = disk.run("opening the backup directory", open).await?;
        let repository = repository.ok_or(Interruption::NotReady)?;
        let log = ChangeLog::for_repository(&repository)
            .with_excluded_prefixes(self.state.change_log_exclusions())
            .with_listener(Arc::new(|event| tracing::warn!("{event}")));
        if let Some(unread) = unread {
            let (backup, reserve) = ((&*unread.name, &unread.record), self.node.reserve_bytes);
            let (monitor, now) = (self.monitor(), Timestamp::now);
            match ingest_backup(&log, &repository, backup, reserve, now, &disk, &monitor).await {
                Ok(summary) if summary.records == 0 => state.persistent_problem = None,
                Ok(summary) => {
                    warn_about_breaks(&summary);
                    (state.snapshot_reason, state.persistent_problem) = (None, None);
                    // Without a watch, nothing else would apply the log's retention.
                    if state.failures > 0 {
                        self.tidy(&log, &disk).await?;
                    }
                }
                Err(ChangeLogError::Stopped) => return Err(Interruption::NotReady),
                // The watch can still deliver these changes, unless etcd has compacted them.
                Err(error) => self.report_problem(state, &error),
            }
        }
        Ok((repository, log))
    }

    /// Opens a watch that continues the log.
    async fn start_watch(&self, state: &mut TaskState) -> Result<ChangeLog, Interruption> {
        // Reading a backup would fail while the maintenance holds the lock.
        if let Some(maintenance) = state.maintenance.take() {
            let _ = maintenance.await;
        }
        let (repository, log) = self.open(state).await?;
        let (disk, monitor, now) = (state.disk.clone(), self.monitor(), Timestamp::now);
        let node = self.node.clone();
        let discover = move || node.backup_settings(DEFAULT_ORIGIN, Trigger::Schedule);
        let discovered = disk.run("reading the node's files", discover).await?;
        let settings = discovered.map_err(|_| Interruption::NotReady)?.main.into();
        let Some(reason) = state.snapshot_reason.clone() else {
            let connected = ChangeFeedConnection::new(log.clone(), settings, now, &disk).await?;
            state.follower = Some(connected.replay().await?);
            return Ok(log);
        };
        if let Some(problem) = &state.persistent_problem {
            return Err(Interruption::WaitingForBackup(problem.clone()));
        }
        let delay = state.limit.delay(Instant::now());
        if delay > MAX_SILENT_DELAY {
            return Err(Interruption::RateLimited(delay));
        }
        tokio::time::sleep(delay).await;
        let connected = ChangeFeedConnection::new(log.clone(), settings, now, &disk).await?;
        let guard = self
            .wait_for_turn(state, &repository, connected.db_bytes())
            .await?;
        tracing::info!("the change log is catching up from a snapshot: {reason}");
        let started = Instant::now();
        // The next backup and any defragmentation wait for this snapshot.
        let hold_lock = async {
            let _guard = match guard {
                Some(guard) => guard,
                None => self.state.write_lock.lock().await,
            };
            std::future::pending().await
        };
        let caught_up = tokio::select! {
            caught_up = connected.catch_up(&repository, &monitor) => caught_up,
            never = hold_lock => never,
        };
        state.limit.record(started, started.elapsed());
        let error = caught_up.as_ref().err();
        let persistent = error.filter(|error| error.is_persistent());
        state.persistent_problem = persistent.map(problem_message);
        let (follower, summary) = caught_up?;
        warn_about_breaks(&summary);
        (state.follower, state.snapshot_reason) = (Some(follower), None);
        Ok(log)
    }

    /// Waits briefly for a running backup. Returns `None` if the log catches up alongside it instead,
    /// because etcd could compact the missing changes before a long backup ends.
    async fn wait_for_turn(
        &self,
        state: &mut TaskState,
        repository: &Repository,
        db_bytes: u64,
    ) -> Result<Option<MutexGuard<'_, ()>>, Interruption> {
        if let Ok(guard) = self.state.write_lock.try_lock() {
            return Ok(Some(guard));
        }
        let mut locking = pin!(self.state.write_lock.lock());
        let guard = loop {
            if let Ok(guard) = tokio::time::timeout(MAX_SILENT_DELAY, &mut locking).await {
                break guard;
            }
            let (repository, reserve_bytes) = (repository.clone(), self.node.reserve_bytes);
            let check = move || has_space_beside_backup(&repository, db_bytes, reserve_bytes);
            if state
                .disk
                .run("checking free space", check)
                .await?
                .unwrap_or(false)
            {
                return Ok(None);
            }
        };
        // The backup that just finished may contain changes that etcd has since compacted.
        let mut scans = self.state.subscribe_to_scans();
        self.state.request_scan();
        let _ = tokio::time::timeout(MAX_SILENT_DELAY, scans.changed()).await;
        self.open(state).await?;
        Ok(Some(guard))
    }

    fn tidy(
        &self,
        log: &ChangeLog,
        disk: &DiskWatchdog,
    ) -> impl Future<Output = Result<(), ChangeLogError>> + use<> {
        let log = log
            .clone()
            .with_excluded_prefixes(self.state.change_log_exclusions());
        let (reserve, until) = (self.node.reserve_bytes, Instant::now() + MERGE_TIME_BUDGET);
        let (disk, monitor) = (disk.clone(), self.monitor());
        async move { run_maintenance(&log, reserve, Timestamp::now, until, &disk, &monitor).await }
    }

    /// Cancels the watch, and writes the changes that it has delivered.
    async fn close_watch(&self, state: &mut TaskState) {
        let Some(follower) = state.follower.take() else {
            return;
        };
        match follower.close().await {
            Ok(summary) => warn_about_breaks(&summary),
            // The next attempt reads these changes again, and reports the problem if it persists.
            Err(error) => {
                tracing::debug!("cannot flush pending changes to the change log: {error}")
            }
        }
        self.state.log_progress.send_modify(|progress| {
            if let Some(progress) = progress {
                progress.checkpoint = None;
            }
        });
    }

    fn monitor(&self) -> SharedMonitor {
        Arc::new(StopSignalMonitor(self.stop.clone(), NoopMonitor))
    }

    /// Returns the pending flush requests from commands.
    async fn flush_requests(&self, state: &TaskState) -> ChangeLogSyncRequests {
        let path = self.state.repository().to_path_buf();
        let list = move || {
            Some(ChangeLog::for_repository(&Repository::open(&path).ok()?).pending_sync_requests())
        };
        let requests = state.disk.run("reading the change log", list).await;
        requests.ok().flatten().unwrap_or_default()
    }

    fn report_problem(&self, state: &mut TaskState, error: &ChangeLogError) {
        let problem = problem_message(error);
        if state.logged.as_ref() != Some(&problem) {
            let impact = if error.needs_user() {
                "backups will fail too, unless the server has valid credentials"
            } else {
                "backups are not affected"
            };
            tracing::warn!("cannot update the change log: {problem}; retrying ({impact})");
        }
        state.logged = Some(problem.clone());
        self.state.set_change_log_problem(Some(problem));
    }
}

async fn answer_flush_requests(
    requests: ChangeLogSyncRequests,
    problem: Option<String>,
    disk: &DiskWatchdog,
) {
    if !requests.is_empty() {
        let answer = move || requests.answer(problem.as_deref());
        // If the disk hangs, the command times out and reports that.
        let _ = disk.run("writing the change log", answer).await;
    }
}

fn warn_about_breaks(summary: &IngestSummary) {
    if summary.is_new_incarnation {
        tracing::warn!(
            "etcd was restored, reset or replaced by a different cluster. The change log will \
             restart from the current revision. Previously recorded changes are still available"
        );
    }
    if let Some((after, to)) = summary.gap {
        tracing::warn!(
            "gap in the change log: revisions {} to {to} were compacted by etcd before they could \
             be recorded. Point-in-time recovery may be unavailable for this range",
            after + 1
        );
    }
}

/// Every five minutes, the API server compacts up to the revision from five minutes earlier
/// (kubernetes/apiserver: `pkg/storage/etcd3/compact.go`), so this interval misses nothing.
const MAX_CATCH_UP_INTERVAL: Duration = Duration::from_secs(4 * 60);
const MIN_CATCH_UP_INTERVAL: Duration = Duration::from_secs(1);
/// Catching up may take at most a tenth of the time.
const DUTY_CYCLE_DIVISOR: u32 = 10;

/// Limits the snapshots taken to catch up. Allows the first immediately, then doubles the interval
/// while more are needed in quick succession.
#[derive(Default)]
struct CatchUpLimit {
    /// When the last snapshot began, and the interval until the next one.
    last: Option<(Instant, Duration)>,
}

impl CatchUpLimit {
    /// Returns how long the next snapshot must wait.
    fn delay(&self, now: Instant) -> Duration {
        let allowed_at = self
            .last
            .map_or(now, |(started, interval)| started + interval);
        allowed_at.saturating_duration_since(now)
    }

    /// Records an attempt, whether or not it succeeded.
    fn record(&mut self, started: Instant, took: Duration) {
        // Back off only if this snapshot was needed soon after it was allowed.
        let repeated = self
            .last
            .filter(|(at, interval)| started < *at + 2 * *interval);
        let doubled = repeated.map_or(MIN_CATCH_UP_INTERVAL, |(_, interval)| 2 * interval);
        let interval = doubled
            .max(took * DUTY_CYCLE_DIVISOR)
            .min(MAX_CATCH_UP_INTERVAL);
        self.last = Some((started, interval));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use disk::DiskHangError;

    #[test]
    fn disk_hang_message_omits_duration() {
        let error = |seconds| {
            problem_message(&ChangeLogError::DiskHang(DiskHangError {
                operation: "writing",
                stalled_for: Duration::from_secs(seconds),
            }))
        };
        assert_eq!(error(30), error(95));
    }

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the seconds between snapshots that each take `took` and are always needed.
    fn intervals(took: Duration) -> Vec<u64> {
        let (mut limit, mut now) = (CatchUpLimit::default(), Instant::now());
        assert_eq!(limit.delay(now), Duration::ZERO);
        let mut next = || {
            limit.record(now, took);
            let interval = took + limit.delay(now + took);
            now += interval;
            interval.as_secs()
        };
        (0..10).map(|_| next()).collect()
    }

    #[test]
    fn repeated_snapshots_back_off_but_stay_within_the_compaction_interval() {
        assert_eq!(
            intervals(SECOND / 100),
            [1, 2, 4, 8, 16, 32, 64, 128, 240, 240]
        );
        assert_eq!(intervals(5 * SECOND)[..4], [50, 100, 200, 240]);
        assert_eq!(intervals(90 * SECOND), [240; 10]);
    }

    #[test]
    fn the_interval_resets_after_a_quiet_period() {
        let (mut limit, now) = (CatchUpLimit::default(), Instant::now());
        limit.record(now, 90 * SECOND);
        let later = now + 2 * MAX_CATCH_UP_INTERVAL;
        assert_eq!(limit.delay(later), Duration::ZERO);
        limit.record(later, SECOND / 100);
        assert_eq!(limit.delay(later), MIN_CATCH_UP_INTERVAL);
    }
}
