//! Copies a node's verified backups to a volume and reports the volume's status.

use crate::cluster::node_backup_status::{
    apply_patch, format_timestamp, in_cluster_client, newest_entries,
};
use crate::supervisor;
use crate::tasks::scrub::ScrubTask;
use backup::stop_signal::{StopSignal, StopSignalMonitor};
use cluster_api::resources::{NodeBackup, VolumeStatus};
use cluster_client::error::{api_error_message, with_timeout};
use cluster_client::object_names::VOLUME_MANAGER;
use disk::progress::{NoopMonitor, ProgressMonitor};
use jiff::Timestamp;
use kube::Client;
use kube::api::{Api, PatchParams};
use policy::retention::rules::RetentionLimit;
use repository::directory::Repository;
use repository::transfer::volume_copy::{VolumeCopyError, VolumeCopyOutcome, copy_new_backups};
use serde_json::json;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, watch};

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Longer than the poll interval, because each retry copies the backup again.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// How often the status is reported during a copy, which can outlast the operator's timeout.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const REPORT_RETRY_DELAY: Duration = Duration::from_secs(10);
/// How often an unchanged status is rewritten to show that the server is alive.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(120);

#[derive(Debug)]
pub struct VolumeServerOptions {
    /// The backup directory on the node's disk.
    pub backup_path: PathBuf,
    pub volume_path: PathBuf,
    /// The retention policy for the volume.
    pub policy: RetentionLimit,
    /// The node whose `NodeBackup` receives the status.
    pub node_name: Option<String>,
    /// Whether to copy the existing backups and return.
    pub once: bool,
}

#[derive(Debug)]
pub enum VolumeServerOutcome {
    Done,
    /// The single pass that [`VolumeServerOptions::once`] requests failed. The error has been logged.
    CopyFailed,
}

/// The thread that copies backups panicked or was canceled.
#[derive(Debug, thiserror::Error)]
#[error("the task that copies backups to the volume terminated unexpectedly")]
pub struct VolumeCopyTaskError(#[source] tokio::task::JoinError);

/// Counts progress callbacks, to tell a slow copy from a stalled one.
struct CopyProgress {
    until_stopped: StopSignalMonitor<NoopMonitor>,
    steps: Arc<AtomicU64>,
}

impl ProgressMonitor for CopyProgress {
    fn step(&self, name: &'static str, total_bytes: u64) {
        self.until_stopped.step(name, total_bytes);
    }

    fn advance(&self, bytes: u64) -> ControlFlow<()> {
        self.steps.fetch_add(1, Ordering::Relaxed);
        self.until_stopped.advance(bytes)
    }
}

/// Runs until `stop` is signaled, or until one pass has ended if `once` is set.
pub async fn run(
    options: &VolumeServerOptions,
    stop: StopSignal,
) -> Result<VolumeServerOutcome, VolumeCopyTaskError> {
    let report = watch::Sender::new(VolumeStatus::default());
    if let (Some(node), Some(client)) = (&options.node_name, in_cluster_client()) {
        let (node, report) = (node.clone(), report.subscribe());
        supervisor::spawn("NodeBackup status reporting", move || {
            report_status(client.clone(), node.clone(), report.clone())
        });
    }
    tracing::info!(
        backups = %options.backup_path.display(),
        volume = %options.volume_path.display(),
        "started"
    );
    let write_lock = Mutex::new(());
    let scrub = ScrubTask {
        backup_path: &options.volume_path,
        stop: &stop,
        is_active: &|| true,
        on_read: &|| (),
        write_lock: &write_lock,
        max_bytes_per_s: None,
    };
    tokio::select! {
        outcome = copy_all(options, &stop, &write_lock, &report) => outcome,
        () = scrub.run() => Ok(VolumeServerOutcome::Done),
    }
}

/// Copies new backups until the server is stopped.
async fn copy_all(
    options: &VolumeServerOptions,
    stop: &StopSignal,
    write_lock: &Mutex<()>,
    report: &watch::Sender<VolumeStatus>,
) -> Result<VolumeServerOutcome, VolumeCopyTaskError> {
    let mut reported = String::new();
    while !stop.is_requested() {
        let guard = tokio::select! {
            guard = write_lock.lock() => guard,
            () = stop.wait() => break,
        };
        let (from, to) = (options.backup_path.clone(), options.volume_path.clone());
        let policy = options.policy;
        let steps = Arc::new(AtomicU64::new(0));
        let monitor = CopyProgress {
            until_stopped: StopSignalMonitor(stop.clone(), NoopMonitor),
            steps: steps.clone(),
        };
        let copying = tokio::task::spawn_blocking(move || {
            let copied = copy(&from, &to, policy, &monitor);
            (copied, read_status(&to))
        });
        let (copied, mut status) = tokio::select! {
            outcome = copying => outcome.map_err(VolumeCopyTaskError)?,
            () = stop.wait() => break,
            () = report_progress(&options.volume_path, &steps, &reported, report) => break,
        };
        drop(guard);
        let problem = copied
            .inspect(log_copy_result)
            .err()
            .map(|error| error.to_string());
        if let Some(problem) = &problem
            && *problem != reported
        {
            tracing::error!("{problem}; retrying");
        }
        reported = problem.clone().unwrap_or_default();
        status.problem = problem.or(status.problem);
        report.send_replace(status);
        let (outcome, delay) = if reported.is_empty() {
            (VolumeServerOutcome::Done, POLL_INTERVAL)
        } else {
            (VolumeServerOutcome::CopyFailed, RETRY_DELAY)
        };
        if options.once {
            return Ok(outcome);
        }
        stop.sleep(delay).await;
    }
    tracing::info!("stopped");
    Ok(VolumeServerOutcome::Done)
}

/// Reports the volume's status for as long as the copy makes progress. Never returns. `problem` is
/// the error of the last attempt, or empty.
async fn report_progress(
    volume: &Path,
    steps: &AtomicU64,
    problem: &str,
    report: &watch::Sender<VolumeStatus>,
) {
    let mut before = 0;
    loop {
        tokio::time::sleep(REPORT_INTERVAL).await;
        let now = steps.load(Ordering::Relaxed);
        if now == before {
            continue;
        }
        before = now;
        let volume = volume.to_path_buf();
        let reading = tokio::task::spawn_blocking(move || read_status(&volume));
        if let Ok(mut status) = reading.await {
            if !problem.is_empty() {
                status.problem = Some(problem.into());
            }
            report.send_replace(status);
        }
    }
}

fn copy(
    from: &Path,
    to: &Path,
    policy: RetentionLimit,
    monitor: &dyn ProgressMonitor,
) -> Result<VolumeCopyOutcome, VolumeCopyError> {
    let from = match Repository::open(from) {
        Ok(from) => from,
        // The backup server's first run creates the directory.
        Err(_) if !from.exists() => return Ok(VolumeCopyOutcome::default()),
        Err(error) => return Err(error.into()),
    };
    copy_new_backups(&from, to, policy, monitor)
}

fn log_copy_result(copied: &VolumeCopyOutcome) {
    for name in &copied.copied {
        tracing::info!(backup = name, "backup copied to the volume and verified");
    }
    for (name, reason) in &copied.removed {
        tracing::info!("removed {name} from the volume: {reason}");
    }
    for warning in &copied.warnings {
        tracing::warn!("{warning}");
    }
}

fn read_status(volume: &Path) -> VolumeStatus {
    let entries = Repository::open(volume).and_then(|repository| repository.entries());
    let entries = entries.unwrap_or_default();
    let problem = entries.iter().find_map(|entry| {
        let damage = entry.metadata()?.damage.as_ref()?;
        let name = &entry.name;
        Some(format!(
            "backup {name} on the volume is corrupt: {damage}. It no longer counts as a verified \
             backup. Check the underlying disk"
        ))
    });
    let (backups, kept) = newest_entries(&entries);
    VolumeStatus {
        checked_at: format_timestamp(Timestamp::now()),
        last_copied: backups.first().cloned(),
        kept,
        problem,
        backups,
    }
}

/// Writes each status change to the `NodeBackup` until the process exits.
async fn report_status(client: Client, node: String, mut report: watch::Receiver<VolumeStatus>) {
    let api: Api<NodeBackup> = Api::all(client);
    let mut written: Option<(VolumeStatus, Instant)> = None;
    while report.changed().await.is_ok() {
        let status = report.borrow_and_update().clone();
        let is_unchanged = written.as_ref().is_some_and(|(before, at)| {
            let same = VolumeStatus {
                checked_at: before.checked_at.clone(),
                ..status.clone()
            };
            same == *before && at.elapsed() < HEARTBEAT_INTERVAL
        });
        if is_unchanged {
            continue;
        }
        let patch = apply_patch(&node, "status", json!({"volume": status}));
        let params = PatchParams::apply(VOLUME_MANAGER).force();
        let writing = api.patch_status(&node, &params, &patch);
        let problem = match with_timeout(REQUEST_TIMEOUT, writing).await {
            Ok(_) => {
                written = Some((status, Instant::now()));
                continue;
            }
            // The node's backup server creates the `NodeBackup`.
            Err(kube::Error::Api(response)) if response.code == 404 => continue,
            Err(error) => api_error_message(&error),
        };
        tracing::warn!(
            "cannot report the volume status to NodeBackup/{node}: {problem}; this does not \
             affect the backups themselves"
        );
        tokio::time::sleep(REPORT_RETRY_DELAY).await;
    }
}
