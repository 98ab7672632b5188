//! Watches a `Backup` resource for annotations and backup requests, and in a sidecar for its spec.
//!
//! A sidecar uses the last known spec while the API server is unavailable. The spec is cached next
//! to the backups, so it survives a restart.

use crate::backup_plan::{BackupPlan, DEFAULT_ORIGIN, ScheduleAndRetention};
use crate::cluster::node_backup_status;
use crate::cluster::sidecar_credential::{SidecarDir, SidecarKubeCredential};
use crate::state::ServerState;
use crate::state::inventory::has_passed;
use crate::supervisor;
use cluster_api::annotations::tiered_retention::{KEEP_DAILY, KEEP_HOURLY, parse_tiered_retention};
use cluster_api::annotations::{
    are_drills_off, excluded_key_prefixes, parse_defrag_window, parse_source_annotation,
};
use cluster_api::resources::{BackupSpec, REQUESTED_AT};
use cluster_api::validation::{InvalidBackupSpec, validate};
use cluster_client::watch::backup::{WatchedBackup, WatchedBackupChange, watch_backup};
use disk::DiskWatchdog;
use futures::StreamExt;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use kube::Client;
use policy::retention::tiers::{RetentionConfig, TieredRetentionSettings};
use policy::schedule::cron::{ParseScheduleError, Schedule};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use text::shell::ShellCommand;
use tokio::task::JoinHandle;

/// How often to check for a new credential file.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How often to check whether the credential needs renewal.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// The OOM kill priority, from -1000 (last) to 1000 (first). etcd's pod has -997.
const OOM_SCORE_ADJ: &str = "900";

/// Makes the kernel kill this process before etcd. In etcd's pod, both start out equally protected.
pub fn raise_oom_score() {
    if let Err(error) = std::fs::write("/proc/self/oom_score_adj", OOM_SCORE_ADJ) {
        tracing::warn!(
            "cannot set the OOM score adjustment for this process: {error}. If memory runs out, \
             the kernel may kill etcd instead of the backup server"
        );
    }
}

/// Spawns a task that needs a client. The task is restarted when the credential changes.
pub(crate) type ClientTaskSpawner = Box<SpawnClientTask>;
type SpawnClientTask = dyn Fn(Client) -> JoinHandle<()> + Send + Sync;

/// Spawns the watch and status tasks, which run until the process exits. `spawn_extra` is used only in a
/// static pod, which has no other client.
pub(crate) fn start(
    follow_backup: Option<&str>,
    node: &str,
    state: &Arc<ServerState>,
    spawn_extra: Option<ClientTaskSpawner>,
) {
    let watcher = BackupWatcher {
        name: follow_backup.unwrap_or(DEFAULT_ORIGIN).to_string(),
        state: state.clone(),
        requested_at: None,
        reported: String::new(),
        disk: DiskWatchdog::default(),
    };
    let node = node.to_string();
    if follow_backup.is_some() {
        let dir = SidecarDir::new(state.repository());
        let spawn_extra = spawn_extra.map(Arc::from);
        supervisor::spawn("Backup watch", move || {
            let (watcher, spawn_extra) = (watcher.clone(), spawn_extra.clone());
            watcher.follow_with_credential(dir.clone(), node.clone(), spawn_extra)
        });
    } else if let Some(client) = node_backup_status::in_cluster_client() {
        spawn_status_reporter(client.clone(), &node, state);
        supervisor::spawn("backup request watch", move || {
            watcher.clone().follow_requests(client.clone())
        });
    }
}

/// The tasks that share one client. They are aborted on drop, so that restarting their owner after
/// a panic does not duplicate them.
#[derive(Default)]
struct ClientTasks(Vec<JoinHandle<()>>);

impl ClientTasks {
    fn replace(&mut self, new: impl Iterator<Item = JoinHandle<()>>) {
        *self = ClientTasks(new.collect());
    }
}

impl Drop for ClientTasks {
    fn drop(&mut self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}

fn spawn_status_reporter(client: Client, node: &str, state: &Arc<ServerState>) -> JoinHandle<()> {
    let (node, state) = (node.to_string(), state.clone());
    supervisor::spawn("NodeBackup status updates", move || {
        node_backup_status::report_status(client.clone(), node.clone(), state.clone())
    })
}

#[derive(Clone)]
struct BackupWatcher {
    /// The name of the `Backup`.
    name: String,
    state: Arc<ServerState>,
    /// The last request that was seen.
    requested_at: Option<String>,
    /// The last problem that was logged.
    reported: String,
    /// Runs I/O on the state directory, so that a hung disk cannot block health checks.
    disk: DiskWatchdog,
}

/// The reason that a watch with one credential ended.
enum WatchEnd {
    Renewed,
    /// An administrator replaced the credential, or the API server ended the watch.
    Other,
}

impl BackupWatcher {
    /// Follows only the annotations, for a server that is configured by flags.
    async fn follow_requests(mut self, client: Client) {
        let mut changes = watch_backup(client, &self.name).boxed();
        while let Some(change) = changes.next().await {
            match change {
                WatchedBackupChange::Present(backup) => {
                    self.reported.clear();
                    self.apply_annotations(&backup).await;
                }
                WatchedBackupChange::Absent => self.requested_at = None,
                WatchedBackupChange::Failed(problem) => self.warn_once(&format!(
                    "cannot watch Backup/{}: {problem}; scheduled backups continue, but \
                     backups requested by annotation will not run",
                    self.name
                )),
            }
        }
    }

    /// Follows the spec and annotations with the node's credential, for a server in a static pod.
    async fn follow_with_credential(
        mut self,
        dir: SidecarDir,
        node: String,
        spawn_extra: Option<Arc<SpawnClientTask>>,
    ) {
        let cached = self.on_disk(&dir, |dir| dir.cached_spec().map_err(io::Error::other));
        let last_known = cached.await.unwrap_or_else(|problem| {
            tracing::warn!("{problem}");
            None
        });
        if last_known.is_some() {
            tracing::info!("using the cached copy of Backup/{}", self.name);
        }
        let annotations = self.on_disk(&dir, |dir| Ok(dir.cached_retention_tiers()));
        let tiers = parse_tiered_retention(&annotations.await.unwrap_or_default())
            .unwrap_or(TieredRetentionSettings::DEFAULT);
        self.apply(last_known.as_ref(), tiers);
        let mut renewal = tokio::time::interval(RENEWAL_CHECK_INTERVAL);
        let mut tasks = ClientTasks::default();
        loop {
            let (credential, client) = match self.connect(&dir, &node).await {
                Ok(connected) => connected,
                Err(problem) => {
                    self.warn_once(&problem.to_string());
                    tokio::time::sleep(POLL_INTERVAL).await;
                    continue;
                }
            };
            let report = spawn_status_reporter(client.clone(), &node, &self.state);
            let extra = spawn_extra.as_ref().map(|spawn| spawn(client.clone()));
            tasks.replace([report].into_iter().chain(extra));
            let outcome = self
                .follow_until_renewed(&dir, &credential, client, &mut renewal)
                .await;
            // After a renewal, wait a full interval so that short-lived tokens do not cause a busy
            // loop.
            if matches!(outcome, WatchEnd::Other) {
                renewal.reset_immediately();
            }
        }
    }

    /// Watches the `Backup` until the credential changes or the watch ends.
    async fn follow_until_renewed(
        &mut self,
        dir: &SidecarDir,
        credential: &SidecarKubeCredential,
        client: Client,
        renewal: &mut tokio::time::Interval,
    ) -> WatchEnd {
        let mut changes = watch_backup(client.clone(), &self.name).boxed();
        let mut poll = tokio::time::interval(POLL_INTERVAL);
        loop {
            tokio::select! {
                change = changes.next() => match change {
                    None => {
                        tokio::time::sleep(POLL_INTERVAL).await;
                        return WatchEnd::Other;
                    }
                    Some(WatchedBackupChange::Present(backup)) => {
                        self.reported.clear();
                        // Cache only valid settings.
                        let parsed = parse_tiered_retention(&backup.annotations);
                        let tiers = parsed.clone().unwrap_or_else(|problem| {
                            self.warn_once(&format!("{problem}; keeping the current hourly and daily retention settings"));
                            self.current_retention_tiers()
                        });
                        if self.apply(Some(&backup.spec), tiers) {
                            self.cache_spec(dir, Some(backup.spec.clone())).await;
                        }
                        if parsed.is_ok() {
                            self.cache_retention_tiers(dir, &backup.annotations).await;
                        }
                        self.apply_annotations(&backup).await;
                    }
                    Some(WatchedBackupChange::Absent) => {
                        self.reported.clear();
                        self.requested_at = None;
                        self.apply(None, TieredRetentionSettings::DEFAULT);
                        self.cache_spec(dir, None).await;
                    }
                    Some(WatchedBackupChange::Failed(problem)) => {
                        let problem = format!(
                            "cannot watch Backup/{}: {problem}; using its last known state",
                            self.name
                        );
                        self.warn_once(&problem);
                    }
                },
                _ = renewal.tick() => {
                    if !credential.needs_renewal(Timestamp::now()) {
                        continue;
                    }
                    match credential.renew(&client).await {
                        Ok(new) => match self.on_disk(dir, move |dir| dir.store_credential(&new)).await {
                            Ok(()) => {
                                tracing::info!("renewed this node's credential");
                                return WatchEnd::Renewed;
                            }
                            Err(problem) => tracing::warn!("cannot save the renewed credential: {problem}"),
                        },
                        Err(problem) => tracing::warn!("cannot renew this node's credential: {problem}"),
                    }
                }
                // An administrator may have replaced the credential.
                _ = poll.tick() => {
                    let read = self.on_disk(dir, |dir| Ok(dir.credential())).await;
                    if read.is_ok_and(|read| read.is_ok_and(|now| now != *credential)) {
                        return WatchEnd::Other;
                    }
                }
            }
        }
    }

    fn warn_once(&mut self, problem: &str) {
        if self.reported != problem {
            tracing::warn!("{problem}");
            self.reported = problem.into();
        }
    }

    async fn cache_spec(&self, dir: &SidecarDir, spec: Option<BackupSpec>) {
        let storing = move |dir: &SidecarDir| dir.store_spec(spec.as_ref());
        if let Err(problem) = self.on_disk(dir, storing).await {
            tracing::warn!("cannot cache Backup/{} on disk: {problem}", self.name);
        }
    }

    /// Returns the tiered retention settings in effect.
    fn current_retention_tiers(&self) -> TieredRetentionSettings {
        let plan = self.state.plan.borrow();
        plan.settings()
            .map_or(TieredRetentionSettings::DEFAULT, |settings| {
                settings.keep.history
            })
    }

    async fn cache_retention_tiers(
        &self,
        dir: &SidecarDir,
        annotations: &BTreeMap<String, String>,
    ) {
        let mut retention = annotations.clone();
        retention.retain(|key, _| [KEEP_HOURLY, KEEP_DAILY].contains(&key.as_str()));
        let storing = move |dir: &SidecarDir| dir.store_retention_tiers(&retention);
        if let Err(problem) = self.on_disk(dir, storing).await {
            tracing::warn!("cannot save the hourly and daily retention settings: {problem}");
        }
    }

    /// Accesses the state directory without blocking on a hung disk.
    async fn on_disk<T: Send + 'static>(
        &self,
        dir: &SidecarDir,
        work: impl FnOnce(&SidecarDir) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let dir = dir.clone();
        let done = self
            .disk
            .run("accessing the sidecar's state", move || work(&dir));
        done.await.map_err(io::Error::other)?
    }

    async fn connect(
        &self,
        dir: &SidecarDir,
        node: &str,
    ) -> io::Result<(SidecarKubeCredential, Client)> {
        let read = self.on_disk(dir, |dir| Ok(dir.credential())).await?;
        let credential = read.map_err(|problem| {
            let command =
                ShellCommand::new("etcd-lifeboat sidecar-credential").option("--node-name", node);
            io::Error::other(format!(
                "{problem}; to create the credential, run the following on the node: {command}"
            ))
        })?;
        let client = credential.client().map_err(io::Error::other)?;
        Ok((credential, client))
    }

    /// Applies `spec` and returns whether it is valid. An invalid spec leaves the current settings
    /// in place; if there are none, the server reports why it takes no backups.
    fn apply(&mut self, spec: Option<&BackupSpec>, tiers: TieredRetentionSettings) -> bool {
        let mut is_valid = true;
        let plan = match spec {
            None => BackupPlan::Off(format!(
                "Backup/{} does not exist or has not been received from the API server yet",
                self.name
            )),
            Some(spec) => match settings_from_spec(&self.name, spec, tiers) {
                Ok(settings) => BackupPlan::On(settings),
                Err(problem) => {
                    is_valid = false;
                    let problem = format!("Backup/{} is invalid: {problem}", self.name);
                    if self.state.plan.borrow().settings().is_some() {
                        self.warn_once(&format!("{problem}; using the last valid configuration"));
                        return false;
                    }
                    BackupPlan::Off(problem)
                }
            },
        };
        self.state.plan.send_if_modified(|current| {
            let is_new = !current.is_equivalent(&plan);
            if is_new {
                *current = plan;
            }
            is_new
        });
        is_valid
    }

    /// Applies the annotations that every server honors: change log exclusions, the defragmentation
    /// window, the snapshot source, and a backup request that is newer than the newest backup.
    async fn apply_annotations(&mut self, backup: &WatchedBackup) {
        match excluded_key_prefixes(&backup.annotations) {
            Ok(prefixes) => self.state.set_change_log_exclusions(prefixes),
            Err(problem) => self.warn_once(&format!(
                "{problem}; keeping the current change log exclusions"
            )),
        }
        match are_drills_off(&backup.annotations) {
            Ok(off) if off == self.state.drills().off_by_annotation => {}
            Ok(off) => self
                .state
                .update_drills(|drills| drills.off_by_annotation = off),
            Err(problem) => {
                self.warn_once(&format!("{problem}; keeping the current drill setting"))
            }
        }
        match parse_defrag_window(&backup.annotations) {
            Ok(window) => self.state.defragment.set_window(window),
            Err(problem) => self.warn_once(&format!(
                "{problem}; keeping the current maintenance window"
            )),
        }
        match parse_source_annotation(&backup.annotations) {
            Ok(source) => self.state.source.send_modify(|old| *old = source),
            Err(problem) => {
                self.warn_once(&format!("{problem}; keeping the current snapshot source"))
            }
        }
        let requested_at = backup.annotations.get(REQUESTED_AT);
        if requested_at == self.requested_at.as_ref() {
            return;
        }
        self.requested_at = requested_at.cloned();
        let Some(text) = requested_at else {
            return;
        };
        let Ok(requested) = text.parse::<Timestamp>() else {
            let short: String = text.chars().take(64).collect();
            self.warn_once(&format!(
                "annotation {REQUESTED_AT} on Backup/{} has invalid value {short:?}: \
                 expected a timestamp such as {}",
                self.name,
                node_backup_status::format_timestamp(Timestamp::now())
            ));
            return;
        };
        if !has_passed(requested, Timestamp::now()) {
            self.warn_once(&format!(
                "ignoring annotation {REQUESTED_AT} on Backup/{}: {requested} is in the future",
                self.name
            ));
            return;
        }
        // The first directory scan shows whether a backup already satisfies the request.
        self.state.wait_for_first_scan().await;
        let status = self.state.status(Timestamp::now());
        let newest = status.inventory.newest;
        if newest.is_none_or(|newest| newest.started_at < requested) {
            self.state.requests.send_modify(|number| *number += 1);
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum SpecError {
    #[error(transparent)]
    Invalid(#[from] InvalidBackupSpec),
    #[error(transparent)]
    Schedule(#[from] ParseScheduleError),
    #[error(transparent)]
    TimeZone(#[from] jiff::Error),
}

fn settings_from_spec(
    name: &str,
    spec: &BackupSpec,
    tiers: TieredRetentionSettings,
) -> Result<ScheduleAndRetention, SpecError> {
    let valid = validate(name, spec)?;
    Ok(ScheduleAndRetention {
        schedule: Schedule::parse(&valid.schedule)?,
        zone: TimeZone::get(&valid.time_zone)?,
        schedule_text: valid.schedule,
        keep: RetentionConfig {
            policy: valid.policy,
            history: tiers,
        },
    })
}
