//! `etcd-lifeboat volume-server`: the command in the pod of a node's volume.

use crate::cli::exit_code;
use crate::cli::flags::retention::{RetentionArgs, Type};
use crate::cli::logging::{self, LogFormat};
use crate::cli::output;
use crate::cli::runtime::runtime;
use crate::server::node_backup::{client_of_pod, newest_entries};
use crate::server::scrub::Scrub;
use crate::server::{beside, volume_report};
use anyhow::Context;
use backup::stop::{Stop, UntilStopped};
use cluster_api::resources::VolumeStatus;
use disk::progress::{Monitor, Silent};
use host::sandbox;
use jiff::Timestamp;
use policy::retention::rules::Policy;
use repository::directory::{DEFAULT_ROOT, Repository};
use repository::transfer::volume::{Copied, copy_new};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, watch};

const DEFAULT_NUMBER: u64 = 3;
/// How often it looks for new backups.
const LOOK_AGAIN: Duration = Duration::from_secs(5);
/// After a failure it looks less often: each try copies the backup again.
const TRY_AGAIN: Duration = Duration::from_secs(60);
/// A copy can take longer than the operator waits for a report, so the state is reported this often as long as the copy goes on.
const REPORT_EACH: Duration = Duration::from_secs(60);

/// Counts the progress of a copy.
struct Progress {
    until_stopped: UntilStopped<Silent>,
    steps: Arc<AtomicU64>,
}

impl Monitor for Progress {
    fn step(&self, name: &'static str, total_bytes: u64) {
        self.until_stopped.step(name, total_bytes);
    }

    fn advance(&self, bytes: u64) -> ControlFlow<()> {
        self.steps.fetch_add(1, Ordering::Relaxed);
        self.until_stopped.advance(bytes)
    }
}

/// Copy each of this node's verified backups to a volume
///
/// Each backup is verified again on the volume, and one backup per day is reread to detect
/// corruption. The command does not connect to etcd, and runs until it is terminated.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat volume-server --volume-path /mnt/backups --max-number-of-backups 50
  etcd-lifeboat volume-server --volume-path /mnt/backups --once")]
pub(crate) struct Args {
    /// Backup directory on the node's disk
    #[arg(long = "backup-dir", aliases = ["backup-path", "backupPath"], value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: PathBuf,
    /// Directory where the volume is mounted
    #[arg(long, value_name = "DIR")]
    volume_path: PathBuf,
    /// Retention policy for the volume
    #[arg(
        long = "type",
        value_enum,
        value_name = "TYPE",
        default_value = "RetentionNumber",
        help_heading = "Retention"
    )]
    kind: Type,
    #[command(flatten)]
    retention: RetentionArgs,
    /// Name of this node; the volume's status is reported in its NodeBackup
    #[arg(long, value_name = "NAME", env = "NODE_NAME", help_heading = None)]
    node_name: Option<String>,
    /// Copy the existing backups and exit
    #[arg(long, help_heading = None)]
    once: bool,
    /// Log format
    #[arg(long, value_enum, default_value = "text", help_heading = None)]
    log_format: LogFormat,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let policy = match args.retention.policy(args.kind, DEFAULT_NUMBER) {
        Ok(policy) => policy,
        Err(problem) => {
            output::error(&problem);
            return Ok(exit_code::USAGE);
        }
    };
    if !args.volume_path.is_dir() {
        output::error(&format!(
            "--volume-path {}: no such directory; mount the volume there first",
            args.volume_path.display()
        ));
        return Ok(exit_code::FAILED);
    }
    logging::start(args.log_format);
    if let Err(problem) = sandbox::write_only_below(&args.volume_path) {
        tracing::warn!(
            "cannot enable the filesystem sandbox: {problem}. Continuing without it, so this \
             process can write outside the volume directory"
        );
    }
    let runtime = runtime()?;
    let code = runtime.block_on(serve(&args, policy));
    // A copy that waits for a hanging disk must not keep the process alive.
    runtime.shutdown_timeout(Duration::from_millis(200));
    code
}

async fn serve(args: &Args, policy: Policy) -> anyhow::Result<u8> {
    let stop = Stop::on_signals().context("cannot install signal handlers")?;
    let report = watch::Sender::new(VolumeStatus::default());
    if let (Some(node), Some(client)) = (&args.node_name, client_of_pod()) {
        let (node, report) = (node.clone(), report.subscribe());
        beside::spawn("NodeBackup status reporting", move || {
            volume_report::report_status(client.clone(), node.clone(), report.clone())
        });
    }
    tracing::info!(
        backups = %args.backup_path.display(),
        volume = %args.volume_path.display(),
        "started"
    );
    let writes = Mutex::new(());
    let scrub = Scrub {
        backup_path: &args.volume_path,
        stop: &stop,
        is_ours: &|| true,
        on_read: &|| (),
        writes: &writes,
        max_bytes_per_s: None,
    };
    tokio::select! {
        code = copy_all(args, policy, &stop, &writes, &report) => code,
        () = scrub.run() => Ok(exit_code::DONE),
    }
}

/// Copies what is new, until it should stop.
async fn copy_all(
    args: &Args,
    policy: Policy,
    stop: &Stop,
    writes: &Mutex<()>,
    report: &watch::Sender<VolumeStatus>,
) -> anyhow::Result<u8> {
    let mut reported = String::new();
    while !stop.wanted() {
        let turn = tokio::select! {
            turn = writes.lock() => turn,
            () = stop.wait() => break,
        };
        let (from, to) = (args.backup_path.clone(), args.volume_path.clone());
        let steps = Arc::new(AtomicU64::new(0));
        let monitor = Progress {
            until_stopped: UntilStopped(stop.clone(), Silent),
            steps: steps.clone(),
        };
        let copying = tokio::task::spawn_blocking(move || {
            let copied = copy(&from, &to, policy, &monitor);
            (copied, volume_status(&to))
        });
        let ended = tokio::select! {
            ended = copying => ended.context("the copy was interrupted")?,
            () = stop.wait() => break,
            () = report_progress(&args.volume_path, &steps, &reported, report) => break,
        };
        drop(turn);
        let (copied, mut status) = ended;
        let problem = copied.as_ref().err().cloned();
        if let Ok(copied) = &copied {
            log(copied);
        }
        if let Some(problem) = &problem
            && *problem != reported
        {
            tracing::error!("{problem}; retrying");
        }
        reported = problem.clone().unwrap_or_default();
        status.problem = problem.or(status.problem);
        report.send_replace(status);
        if args.once {
            return Ok(if reported.is_empty() {
                exit_code::DONE
            } else {
                exit_code::FAILED
            });
        }
        stop.sleep(if reported.is_empty() {
            LOOK_AGAIN
        } else {
            TRY_AGAIN
        })
        .await;
    }
    tracing::info!("stopped");
    Ok(exit_code::DONE)
}

/// Reports what is on the volume as long as the copy goes on. Never ends. `problem` is that of the last try, or empty.
async fn report_progress(
    volume: &Path,
    steps: &AtomicU64,
    problem: &str,
    report: &watch::Sender<VolumeStatus>,
) {
    let mut before = 0;
    loop {
        tokio::time::sleep(REPORT_EACH).await;
        let now = steps.load(Ordering::Relaxed);
        if now == before {
            continue;
        }
        before = now;
        let volume = volume.to_path_buf();
        let looking = tokio::task::spawn_blocking(move || volume_status(&volume));
        if let Ok(mut status) = looking.await {
            if !problem.is_empty() {
                status.problem = Some(problem.into());
            }
            report.send_replace(status);
        }
    }
}

fn copy(from: &Path, to: &Path, policy: Policy, monitor: &dyn Monitor) -> Result<Copied, String> {
    let from = match Repository::open(from) {
        Ok(from) => from,
        // The first run of the backup server creates it.
        Err(_) if !from.exists() => return Ok(Copied::default()),
        Err(error) => return Err(error.to_string()),
    };
    copy_new(&from, to, policy, monitor).map_err(|error| error.to_string())
}

fn log(copied: &Copied) {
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

fn volume_status(volume: &Path) -> VolumeStatus {
    let entries = Repository::open(volume).and_then(|all| all.entries());
    let entries = entries.unwrap_or_default();
    let problem = entries.iter().find_map(|entry| {
        let damage = entry.record()?.damage.as_ref()?;
        let name = &entry.name;
        Some(format!(
            "backup {name} on the volume is corrupt: {damage}. It no longer counts as a verified \
             backup. Check the underlying disk"
        ))
    });
    let (backups, kept) = newest_entries(&entries);
    VolumeStatus {
        checked_at: Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
        last_copied: backups.first().cloned(),
        kept,
        problem,
        backups,
    }
}
