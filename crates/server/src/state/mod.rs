//! Holds the server state that metrics, health checks and the `NodeBackup` report.
//!
//! The main loop and the background tasks update `ServerState`; readers take a `ServerStatus`
//! snapshot.

mod defrag;
pub(crate) mod drill;
pub(crate) mod inventory;
#[cfg_attr(
    not(all(feature = "offsite", feature = "kubernetes")),
    allow(dead_code)
)]
pub(crate) mod recovery_points;
pub(crate) mod upgrade_readiness;
#[cfg_attr(not(feature = "offsite"), allow(dead_code))]
pub(crate) mod uploads;

use self::defrag::{DefragmentState, LastDefragmentation};
use self::inventory::{
    Inventory, PreviousClusterCache, RetainedBackup, build_inventory, scan_additional_instance,
};
use self::upgrade_readiness::UpgradeReadiness;
use self::uploads::OffsiteState;
use crate::backup_plan::{BackupPlan, ScheduleAndRetention};
use crate::http::listener::Endpoints;
use crate::http::openmetrics;
use crate::state::drill::DrillState;
use crate::supervisor::locked;
use backup::BackupRunEvent;
use jiff::Timestamp;
use policy::failure_reason::FailureReason;
use policy::metadata::BackupMetadata;
use policy::retention::disk_budget::DiskPressure;
use policy::retention::rules::RetentionLimit;
use policy::retention::tiers::TieredRetentionSettings;
use policy::schedule::freshness::Freshness;
use policy::source_selection::SourceSetting;
use recovery::JournalFile;
use recovery::journal::OperationStep;
use recovery_points::{CheckedLog, LogProgress, RecoveryPoints};
use repository::change_log::ChangeLog;
use repository::directory::RepositoryEntryKind;
use repository::directory::disk_usage::DiskUsageAccumulator;
use repository::directory::{Repository, RepositoryError};
use repository::prune::disk_pressure;
use repository::recovery_window::window_start;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

/// The disk is considered hung if a scan takes longer than this.
const SCAN_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of messages about backups deleted for space that are queued for Kubernetes events.
const MAX_DELETION_MESSAGES: usize = 16;
/// How often the repository is scanned. It is also scanned after each backup run.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// Settings that do not change while the server runs.
#[derive(Default)]
pub(crate) struct StaticConfig {
    pub(crate) repository: PathBuf,
    /// The free space to maintain, if configured.
    pub(crate) reserve_bytes: Option<u64>,
    pub(crate) host_root: PathBuf,
}

/// Statistics about backup runs since the server started.
#[derive(Debug, Clone, Default)]
pub(crate) struct RunStats {
    /// When the last run started. It may still be in progress.
    pub(crate) last: Option<Timestamp>,
    /// When the last finished run started.
    pub(crate) last_ended: Option<Timestamp>,
    pub(crate) successes: u64,
    /// The number of verified snapshots, by their source and the reason for it.
    pub(crate) sources: BTreeMap<(String, String), u64>,
    pub(crate) failures: BTreeMap<FailureReason, u64>,
    pub(crate) consecutive_failures: u64,
    /// The failure reason of the last run, if it failed.
    pub(crate) reason: Option<FailureReason>,
    /// The error message of the last run, if it failed.
    pub(crate) problem: Option<String>,
    /// The number of verified backups deleted to free disk space.
    pub(crate) removed_for_space: u64,
    /// The most recent messages about backups deleted to free disk space.
    pub(crate) removal_messages: VecDeque<String>,
}

/// An additional etcd instance on the node, which stores only some resources, such as Events.
#[cfg_attr(not(feature = "kubernetes"), allow(dead_code))]
#[derive(Debug, Clone)]
pub(crate) struct AdditionalEtcdState {
    pub(crate) name: String,
    pub(crate) newest: Option<RetainedBackup>,
    /// The number of verified backups.
    pub(crate) kept: u64,
    pub(crate) problem: Option<String>,
    pub(crate) freshness: Option<Freshness>,
}

/// The measured disk usage of a set of backups.
struct MeasuredUsage {
    paths: Vec<PathBuf>,
    bytes: u64,
    /// How long the measurement took.
    took: Duration,
    since: Instant,
}

/// A snapshot of the server's state.
#[derive(Debug, Clone)]
pub(crate) struct ServerStatus {
    pub(crate) plan: BackupPlan,
    /// Whether another server holds the server lock.
    pub(crate) standby: bool,
    pub(crate) attempts: RunStats,
    pub(crate) inventory: Inventory,
    /// The total disk space used by all backups.
    pub(crate) used_bytes: Option<u64>,
    pub(crate) reserve_bytes: Option<u64>,
    pub(crate) next_due: Option<Timestamp>,
    pub(crate) freshness: Option<Freshness>,
    pub(crate) others: Vec<AdditionalEtcdState>,
    /// The state of off-site backups, and when they become stale.
    pub(crate) offsite: Option<(OffsiteState, Option<Timestamp>)>,
    pub(crate) change_log_problem: Option<String>,
    /// The number of logged changes that were found identical in a backup.
    pub(crate) verified_changes: u64,
    pub(crate) defragmentation: LastDefragmentation,
    pub(crate) recovery_points: RecoveryPoints,
    pub(crate) drills: DrillState,
    pub(crate) next_upgrade: Option<UpgradeReadiness>,
}

#[derive(Default)]
pub(crate) struct ServerState {
    config: StaticConfig,
    pub(crate) plan: watch::Sender<BackupPlan>,
    /// Changes when an on-demand backup is requested.
    pub(crate) requests: watch::Sender<u64>,
    /// Wakes the uploader when a backup has to be uploaded ahead of its schedule.
    #[cfg(feature = "offsite")]
    pub(crate) upload_requests: Notify,
    /// Held during any change to the repository, such as a backup run or a repair.
    pub(crate) write_lock: Arc<tokio::sync::Mutex<()>>,
    standby: AtomicBool,
    /// Whether the server lock has been checked at least once.
    lock_checked: AtomicBool,
    state: Mutex<(RunStats, Inventory)>,
    used: Mutex<Option<MeasuredUsage>>,
    previous_clusters: PreviousClusterCache,
    /// The error of the last run, if any, for each additional etcd instance found since startup.
    other_runs: Mutex<BTreeMap<String, Option<String>>>,
    offsite: Mutex<Option<OffsiteState>>,
    change_log_problem: Mutex<Option<String>>,
    verified_changes: AtomicU64,
    /// Changes when segments that disagree with a backup have been taken out of use.
    pub(crate) log_rejections: watch::Sender<u64>,
    /// The last uploaded backup, if a newer one has to be uploaded ahead of its schedule.
    pub(crate) outdated_upload: watch::Sender<Option<String>>,
    /// The key prefixes excluded from the change log. `None` until they are known.
    change_log_exclusions: Mutex<Option<Vec<String>>>,
    pub(crate) defragment: DefragmentState,
    /// The snapshot source set by the annotation on the `Backup`. It overrides the flag.
    pub(crate) source: watch::Sender<Option<SourceSetting>>,
    /// `None` until the first upgrade check succeeds.
    next_upgrade: Mutex<Option<UpgradeReadiness>>,
    pub(crate) log_progress: watch::Sender<Option<LogProgress>>,
    /// Follows `log_progress`, and is also refreshed after each scan. `None` on standby.
    pub(crate) checked_log: watch::Sender<Option<CheckedLog>>,
    recovery_points: Mutex<RecoveryPoints>,
    drills: Mutex<DrillState>,
    changed: Notify,
    /// Whether a scan of the repository has been attempted.
    scanned: watch::Sender<bool>,
}

impl ServerState {
    pub(crate) fn new(config: StaticConfig, plan: BackupPlan) -> Self {
        ServerState {
            config,
            plan: watch::Sender::new(plan),
            ..ServerState::default()
        }
    }

    /// Returns a receiver that is notified after each scan of the repository.
    pub(crate) fn subscribe_to_scans(&self) -> watch::Receiver<bool> {
        self.scanned.subscribe()
    }

    pub(crate) fn repository(&self) -> &Path {
        &self.config.repository
    }

    pub(crate) async fn wait_for_first_scan(&self) {
        let _ = self.subscribe_to_scans().wait_for(|scanned| *scanned).await;
    }

    /// Returns whether this server is responsible for the node, that is, known not to be on
    /// standby.
    pub(crate) fn is_active(&self) -> bool {
        self.lock_checked.load(Ordering::Relaxed) && !self.standby.load(Ordering::Relaxed)
    }

    pub(crate) fn set_standby(&self, standby: bool) {
        let before = self.standby.swap(standby, Ordering::Relaxed);
        let was_known = self.lock_checked.swap(true, Ordering::Relaxed);
        if !was_known || before != standby {
            self.changed.notify_one();
        }
    }

    fn state(&self) -> MutexGuard<'_, (RunStats, Inventory)> {
        locked(&self.state)
    }

    pub(crate) fn record_attempt(&self, now: Timestamp) {
        self.state().0.last = Some(now);
    }

    pub(crate) fn record_success(&self) {
        let attempts = &mut self.state().0;
        attempts.last_ended = attempts.last;
        attempts.successes += 1;
        attempts.consecutive_failures = 0;
        attempts.reason = None;
        attempts.problem = None;
        self.changed.notify_one();
    }

    pub(crate) fn record_source(&self, record: &BackupMetadata) {
        let source = (record.source.name().into(), record.source_reason.clone());
        *self.state().0.sources.entry(source).or_default() += 1;
    }

    pub(crate) fn record_failure(&self, reason: FailureReason, problem: String) {
        let attempts = &mut self.state().0;
        attempts.last_ended = attempts.last;
        *attempts.failures.entry(reason).or_default() += 1;
        attempts.consecutive_failures += 1;
        attempts.reason = Some(reason);
        attempts.problem = Some(problem);
        self.changed.notify_one();
    }

    pub(crate) fn has_backup(&self) -> bool {
        self.state().1.newest.is_some()
    }

    pub(crate) fn last_failure(&self) -> Option<FailureReason> {
        self.state().0.reason
    }

    /// Triggers an immediate scan of the repository.
    pub(crate) fn request_scan(&self) {
        self.changed.notify_one();
    }

    #[cfg(feature = "offsite")]
    pub(crate) fn update_offsite(&self, change: impl FnOnce(&mut Option<OffsiteState>)) {
        change(&mut locked(&self.offsite));
        self.changed.notify_one();
    }

    /// Records the outcome of a backup run for an additional etcd instance.
    pub(crate) fn record_additional_run(&self, name: &str, problem: Option<String>) {
        locked(&self.other_runs).insert(name.into(), problem);
        self.changed.notify_one();
    }

    pub(crate) fn update_recovery_points(&self, change: impl FnOnce(&mut RecoveryPoints)) {
        change(&mut locked(&self.recovery_points));
    }

    /// Returns the interval of continuous off-site backup, if it is enabled.
    pub(crate) fn change_upload_interval(&self) -> Option<Duration> {
        Some(locked(&self.recovery_points).changes.as_ref()?.interval)
    }

    pub(crate) fn drills(&self) -> DrillState {
        locked(&self.drills).clone()
    }

    pub(crate) fn update_drills(&self, change: impl FnOnce(&mut DrillState)) {
        change(&mut locked(&self.drills));
        self.changed.notify_one();
    }

    pub(crate) fn set_change_log_problem(&self, problem: Option<String>) {
        *locked(&self.change_log_problem) = problem;
    }

    pub(crate) fn add_verified_changes(&self, count: u64) {
        self.verified_changes.fetch_add(count, Ordering::Relaxed);
    }

    pub(crate) fn set_outdated_upload(&self, name: Option<String>) {
        if self.outdated_upload.send_replace(name.clone()) != name && name.is_some() {
            #[cfg(feature = "offsite")]
            self.upload_requests.notify_one();
        }
    }

    /// Stores the result of an upgrade check. Returns whether the findings have changed.
    pub(crate) fn set_upgrade_readiness(&self, readiness: UpgradeReadiness) -> bool {
        let before = locked(&self.next_upgrade).replace(readiness.clone());
        self.changed.notify_one();
        before.is_none_or(|before| !before.has_same_findings(&readiness))
    }

    /// Returns the newest verified backup of the main etcd instance.
    pub(crate) fn newest_backup(&self) -> Option<RetainedBackup> {
        self.state().1.entries.first().cloned()
    }

    /// Discards the run outcomes of additional etcd instances that are not in `names`.
    pub(crate) fn retain_additional_instances(&self, names: &BTreeSet<String>) {
        locked(&self.other_runs).retain(|name, _| names.contains(name));
    }

    /// Logs an event from a backup run, and counts backups deleted to free disk space.
    pub(crate) fn record_event(&self, event: &BackupRunEvent) {
        if event.is_warning() {
            tracing::warn!("{event}");
        } else {
            tracing::info!("{event}");
        }
        if matches!(event, BackupRunEvent::RemovedForSpace(_)) {
            let attempts = &mut self.state().0;
            attempts.removed_for_space += 1;
            attempts.removal_messages.push_back(event.to_string());
            if attempts.removal_messages.len() > MAX_DELETION_MESSAGES {
                attempts.removal_messages.pop_front();
            }
            self.changed.notify_one();
        }
    }

    /// Scans the repository periodically. A hung disk blocks at most one scan thread.
    pub(crate) async fn watch_repository(self: Arc<Self>) {
        let mut pending = None;
        let mut measuring: Option<JoinHandle<()>> = None;
        loop {
            let mut scan = pending.take().unwrap_or_else(|| {
                let state = self.clone();
                tokio::task::spawn_blocking(move || state.scan_repository())
            });
            // On failure, keep the last known inventory and report the problem with it.
            match tokio::time::timeout(SCAN_TIMEOUT, &mut scan).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => {
                    self.state().1.problem = Some(
                        "cannot read the backups because of an internal error (see the \
                         log); the reported status may be out of date"
                            .into(),
                    );
                }
                Err(_) => {
                    self.state().1.problem = Some(format!(
                        "the backup disk has not responded for {}s; the reported status may \
                         be out of date",
                        SCAN_TIMEOUT.as_secs()
                    ));
                    pending = Some(scan);
                }
            }
            self.scanned.send_replace(true);
            if measuring.as_ref().is_none_or(JoinHandle::is_finished) {
                let state = self.clone();
                measuring = Some(tokio::task::spawn_blocking(move || {
                    state.measure_disk_usage()
                }));
            }
            let _ = tokio::time::timeout(POLL_INTERVAL, self.changed.notified()).await;
        }
    }

    fn unfinished_restore_message(&self) -> Option<String> {
        let journal = JournalFile::for_node(&self.config.host_root).read();
        // `cluster-restore` reports an unreadable journal.
        let journal = journal.ok()??;
        Some(match journal.next {
            _ if journal.plan.is_some() => {
                "a `recover` command has not finished on this node. If it is no longer running, \
                 run it again with the same flags"
                    .into()
            }
            OperationStep::Continue => {
                "the controller manager and scheduler on this node are still stopped after a \
                 restore. Check the restored data, then run `etcd-lifeboat cluster-restore \
                 --continue` on the node to start both components"
                    .into()
            }
            _ => format!(
                "this node has an unfinished {} operation (started at {}); run \
                 `etcd-lifeboat cluster-restore` on the node for next steps",
                journal.operation.name(),
                journal.started_at
            ),
        })
    }

    /// Measures the disk usage of all backups. This can be slow, so it runs in the background, is
    /// rate-limited and is skipped unless the list of backups has changed.
    fn measure_disk_usage(&self) {
        const DUTY_CYCLE_DIVISOR: u32 = 60;
        let root = Repository::open_as_owner(&self.config.repository);
        let Ok(repositories) = root.and_then(Repository::with_additional_etcds) else {
            return;
        };
        let spare_bytes: u64 = repositories.iter().map(Repository::spare_bytes).sum();
        let mut retained = Vec::new();
        for repository in repositories {
            let Ok(entries) = repository.entries() else {
                return;
            };
            let backups = entries.into_iter().filter(|entry| entry.backup().is_some());
            retained.extend(backups.map(|entry| (repository.clone(), entry)));
        }
        let paths = retained
            .iter()
            .map(|(repo, entry)| repo.root().join(&entry.name));
        let paths: Vec<_> = paths.collect();
        let is_due = locked(&self.used).as_ref().is_none_or(|used| {
            used.paths != paths && used.since.elapsed() >= used.took * DUTY_CYCLE_DIVISOR
        });
        if !is_due {
            return;
        }
        let started = Instant::now();
        let mut space = DiskUsageAccumulator::default();
        for (repository, entry) in &retained {
            space.add(repository, entry, &|| ());
        }
        *locked(&self.used) = Some(MeasuredUsage {
            paths,
            bytes: space.bytes() + spare_bytes,
            took: started.elapsed(),
            since: Instant::now(),
        });
    }

    fn scan_repository(&self) {
        let opened = Repository::open_as_owner(&self.config.repository).and_then(|repository| {
            let now = Timestamp::now();
            let entries = repository.entries()?;
            let others = repository.additional_etcds()?.into_iter();
            let others = others.map(|(name, other)| (name, scan_additional_instance(&other, now)));
            let spare_bytes = repository.spare_bytes();
            let is_running = entries
                .iter()
                .any(|entry| matches!(entry.kind, RepositoryEntryKind::Partial));
            Ok::<_, RepositoryError>(Inventory {
                pressure: Some(disk_pressure(
                    &repository,
                    self.config.reserve_bytes,
                    spare_bytes > 0 || is_running,
                )?),
                window_start: window_start(&repository, &entries),
                file_copy_mismatch: backup::file_copy_mismatch(&repository),
                others: others.collect(),
                unfinished_restore: self.unfinished_restore_message(),
                changes: ChangeLog::for_repository(&repository)
                    .coverage()
                    .ok()
                    .flatten(),
                mismatched: ChangeLog::for_repository(&repository).mismatched_segments(),
                in_memory: repository.memory_warning(),
                previous_clusters: self.previous_clusters.load(&repository, &entries),
                ..build_inventory(&entries, Some(repository.space()?), now)
            })
        });
        let inventory = match opened {
            Ok(inventory) => inventory,
            // The first backup run creates the directory.
            Err(RepositoryError::NotADirectory { .. }) if !self.config.repository.exists() => {
                Inventory::default()
            }
            // Keep the last known inventory, as for a hung disk.
            Err(error) => Inventory {
                problem: Some(error.to_string()),
                ..self.state().1.clone()
            },
        };
        let now = Timestamp::now();
        let was_off = self.status(now).tiers_inactive_reason().is_some();
        let imported = inventory.imported_summary.clone();
        let before = std::mem::replace(&mut self.state().1, inventory);
        if before.imported_summary != imported
            && let Some(names) = imported
        {
            tracing::warn!(
                "found backups that were not taken by this node: {names}. They are ignored by \
                 backup freshness checks and will not be uploaded or copied to a volume"
            );
        }
        let reason = self.status(now).tiers_inactive_reason();
        if !was_off && let Some(reason) = reason {
            tracing::info!("hourly and daily backups are not being retained: {reason}");
        }
    }

    #[cfg(feature = "kubernetes")]
    pub(crate) fn set_change_log_exclusions(&self, prefixes: Vec<String>) {
        *locked(&self.change_log_exclusions) = Some(prefixes);
    }

    pub(crate) fn change_log_exclusions(&self) -> Option<Vec<String>> {
        locked(&self.change_log_exclusions).clone()
    }

    pub(crate) fn status(&self, now: Timestamp) -> ServerStatus {
        let (attempts, inventory) = self.state().clone();
        let plan = self.plan.borrow().clone();
        let settings = plan.settings();
        let default_reserve = inventory.space.map(|space| space.default_reserve_bytes());
        ServerStatus {
            reserve_bytes: self.config.reserve_bytes.or(default_reserve),
            next_due: settings.and_then(|active| active.schedule.next_after(now, &active.zone)),
            freshness: settings.map(|active| inventory.freshness(active, now)),
            others: self.additional_instances(&inventory, settings, now),
            offsite: locked(&self.offsite).clone().map(|offsite| {
                let stale_at = offsite.stale_at(settings);
                (offsite, stale_at)
            }),
            change_log_problem: locked(&self.change_log_problem).clone(),
            verified_changes: self.verified_changes.load(Ordering::Relaxed),
            defragmentation: self.defragment.last(),
            recovery_points: locked(&self.recovery_points).clone(),
            drills: self.drills(),
            next_upgrade: locked(&self.next_upgrade).clone(),
            used_bytes: locked(&self.used).as_ref().map(|used| used.bytes),
            standby: self.standby.load(Ordering::Relaxed),
            plan,
            attempts,
            inventory,
        }
    }

    /// Returns the additional etcd instances that were discovered or have backups.
    fn additional_instances(
        &self,
        inventory: &Inventory,
        settings: Option<&ScheduleAndRetention>,
        now: Timestamp,
    ) -> Vec<AdditionalEtcdState> {
        let runs = locked(&self.other_runs);
        let names: BTreeSet<_> = runs.keys().chain(inventory.others.keys()).collect();
        let others = names.into_iter().map(|name| {
            let run = runs.get(name);
            let empty = Inventory::default();
            let inventory = inventory.others.get(name).unwrap_or(&empty);
            let problem = inventory.problem.clone();
            AdditionalEtcdState {
                name: name.clone(),
                newest: inventory.entries.first().cloned(),
                kept: inventory.lineages.values().sum(),
                problem: problem.or_else(|| run.cloned().flatten()),
                // An instance that has left the node has nothing to back up.
                freshness: settings
                    .filter(|_| run.is_some())
                    .map(|active| inventory.freshness(active, now)),
            }
        });
        others.collect()
    }
}

impl Endpoints for ServerState {
    fn metrics(&self) -> Result<String, fmt::Error> {
        openmetrics::encode_text(self.status(Timestamp::now()))
    }

    fn not_ready_reason(&self) -> Option<String> {
        self.status(Timestamp::now()).not_ready_reason()
    }
}

impl ServerStatus {
    /// Returns whether the server token in the newest backup does not match its snapshot.
    pub(crate) fn has_wrong_token(&self) -> bool {
        let readiness = self.next_upgrade.as_ref();
        readiness.is_some_and(|readiness| readiness.wrong_token.is_some())
    }

    /// Returns why tiered retention is inactive even though the user has not disabled it.
    pub(crate) fn tiers_inactive_reason(&self) -> Option<&'static str> {
        let keep = self.plan.settings()?.keep;
        let is_enabled = matches!(
            keep.history,
            TieredRetentionSettings::Kept { daily: None, .. }
        ) && matches!(keep.policy, RetentionLimit::Number(_));
        let none_fit = self.inventory.newest.is_some()
            && self.inventory.history == 0
            && self.inventory.pressure >= Some(DiskPressure::Full);
        (is_enabled && none_fit).then_some(
            "the backup disk has too little free space. Free up space or use a larger disk. To \
             retain daily backups anyway, set --keep-daily (or the lifeboat.etcd.io/keep-daily \
             annotation on Backup/default). Set it to 0 to silence this message",
        )
    }

    /// Returns why the node has no up-to-date backup, or `None` if it has one.
    pub(crate) fn not_ready_reason(&self) -> Option<String> {
        if self.plan.settings().is_none() || self.standby {
            return None;
        }
        let with_problem = |summary: &str| match (&self.inventory.problem, &self.attempts.problem) {
            (Some(problem), _) | (None, Some(problem)) => format!("{summary}: {problem}"),
            (None, None) => summary.to_string(),
        };
        match (&self.inventory.newest, self.freshness) {
            (None, _) => Some(with_problem("no verified backup exists")),
            (Some(newest), Some(Freshness::Stale { .. })) => Some(with_problem(&format!(
                "the most recent verified backup (completed at {}) is stale because at least two \
                 scheduled backups have since failed or been missed",
                newest.finished_at
            ))),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests;
