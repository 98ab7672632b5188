//! Implements `etcd-lifeboat backup`.

use crate::cli::exit_code::{self, usage_error};
use crate::cli::flags::node::NodeArgs;
use crate::cli::flags::retention::{DEFAULT_MAX_BACKUPS, RetentionArgs, RetentionTypeArg};
use crate::cli::output::{self, Format};
use crate::cli::process_setup::{runtime, stop_on_signals};
use crate::cli::progress_bar::TerminalProgress;
use backup::stop_signal::{StopSignal, StopSignalMonitor};
use backup::{BackupRunError, BackupRunSettings, BackupRunner, PublishedBackup};
use disk::DiskWatchdog;
use host::sandbox;
use jiff::Timestamp;
use policy::metadata::{BackupMetadata, ON_DEMAND, Trigger, is_valid_origin, join_level_names};
use policy::quota::quota_warning;
use policy::retention::tiers::RetentionConfig;
use repository::directory::{DEFAULT_ROOT, Repository, RepositoryError};
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use text::escape::counted;

const LOCK_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Take a verified backup now
///
/// A backup consists of a snapshot of the local etcd member and an archive of the node's
/// control-plane files. The snapshot is read back from disk and verified. Each backup is stored in
/// a directory named after the time it was taken.
///
/// Use a separate backup directory for each etcd cluster. If the disk is low on space (see
/// --min-free), this command removes older backups from the directory, including scheduled ones.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat backup
  etcd-lifeboat backup --backup-dir . --endpoints https://127.0.0.1:2379 \\
      --cacert ca.crt --cert client.crt --key client.key --output json")]
pub(crate) struct Args {
    /// Directory in which to create the backup
    #[arg(long, alias = "backup-path", value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_dir: PathBuf,
    /// Name of the group that this backup belongs to, such as the name of a Backup resource.
    /// Retention applies to each group separately
    #[arg(long, value_name = "NAME", default_value = ON_DEMAND)]
    origin: String,
    /// Retention policy to apply after the backup; affects only backups with the same --origin
    #[arg(
        long = "type",
        value_enum,
        value_name = "TYPE",
        default_value = "None",
        help_heading = "Retention"
    )]
    kind: RetentionTypeArg,
    #[command(flatten)]
    retention: RetentionArgs,
    /// How long to wait if another process has locked the backup directory
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = crate::cli::flags::parse_duration, help_heading = None)]
    lock_timeout: Duration,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table", help_heading = None)]
    output: Format,
    #[command(flatten)]
    node: NodeArgs,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let node = args.node.options().map_err(usage_error)?;
    if !is_valid_origin(&args.origin) {
        return Err(usage_error(format!(
            "--origin {:?} is invalid: must be a valid Kubernetes object name (lowercase \
             letters, digits, hyphens and dots)",
            args.origin
        )));
    }
    let policy = args
        .retention
        .policy(args.kind, DEFAULT_MAX_BACKUPS)
        .map_err(usage_error)?;
    let instances = node.backup_settings(&args.origin, Trigger::Command)?;
    let repository = Repository::create(&args.backup_dir)?;
    if let Err(problem) = sandbox::restrict_writes_to(&args.backup_dir) {
        output::note(&format!(
            "warning: cannot enable the filesystem sandbox: {problem}; continuing without it"
        ));
    }
    let runtime = runtime()?;
    let bar = TerminalProgress::new();
    let stop = {
        let _guard = runtime.enter();
        stop_on_signals()?
    };
    let task = BackupTask {
        keep: RetentionConfig::without_tiers(policy),
        // A timeout that overflows the clock means no deadline.
        deadline: Instant::now().checked_add(args.lock_timeout),
        bar: bar.clone(),
        stop,
    };
    let (backup, others) = runtime.block_on(async {
        let backup = task.take_backup(repository, &instances.main).await;
        let mut others = Vec::new();
        for settings in &instances.others {
            let name = settings.etcd.clone().unwrap_or_default();
            let path = Repository::additional_etcd_root(&args.backup_dir, &name);
            let backup = match Repository::create(&path) {
                Ok(repository) => task.take_backup(repository, settings).await,
                Err(error) => Err(error.into()),
            };
            others.push((name, backup));
        }
        (backup, others)
    });
    // A hung disk must not keep the process alive.
    runtime.shutdown_timeout(Duration::from_millis(200));
    bar.finish();
    let mut code = exit_code::SUCCESS;
    let mut other_backups = Vec::new();
    for (name, backup) in others {
        match backup {
            Ok(backup) => other_backups.push(backup),
            Err(error) => {
                output::error(&format!("etcd {name}: {error}"));
                code = exit_code::FAILURE;
            }
        }
    }
    let backup = backup?;
    output::print(&match args.output {
        Format::Json => output::json(&BackupOutput {
            record: &backup.record,
            other_etcds: other_backups.iter().map(|backup| &backup.record).collect(),
        })?,
        Format::Table => {
            let all = std::iter::once(&backup).chain(&other_backups);
            all.map(|backup| summary(&backup.path, &backup.record))
                .collect()
        }
    });
    Ok(code)
}

/// The backup's metadata, plus that of any additional etcd instances.
#[derive(Serialize)]
struct BackupOutput<'r> {
    #[serde(flatten)]
    record: &'r BackupMetadata,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    other_etcds: Vec<&'r BackupMetadata>,
}

/// Takes backups one at a time.
struct BackupTask {
    keep: RetentionConfig,
    /// When to stop waiting for a repository lock.
    deadline: Option<Instant>,
    bar: TerminalProgress,
    stop: StopSignal,
}

impl BackupTask {
    async fn take_backup(
        &self,
        repository: Repository,
        settings: &BackupRunSettings,
    ) -> Result<PublishedBackup, BackupRunError> {
        let runner = BackupRunner {
            repository,
            has_hung: false,
            disk: DiskWatchdog::default(),
            now: Timestamp::now,
            monitor: Arc::new(StopSignalMonitor(self.stop.clone(), self.bar.clone())),
            on_event: {
                let bar = self.bar.clone();
                // To standard error, because scripts read the result from standard output.
                Arc::new(move |event| bar.print(&output::one_line(&event.to_string())))
            },
        };
        loop {
            let run = runner.run(settings, self.keep);
            match self.stop.run_until_stopped(run).await {
                Err(BackupRunError::Repository(RepositoryError::Locked { .. }))
                    if !self.stop.is_requested()
                        && self.deadline.is_none_or(|at| Instant::now() < at) =>
                {
                    self.stop.sleep(LOCK_RETRY_INTERVAL).await;
                }
                backup => return backup,
            }
        }
    }
}

/// Formats a summary of the backup, followed by one line per warning.
fn summary(path: &Path, record: &BackupMetadata) -> String {
    let snapshot = &record.snapshot;
    let etcd = record.etcd.as_ref();
    let etcd = etcd.map_or_else(String::new, |name| format!("etcd {name}, "));
    let mut text = format!(
        "{}\n{etcd}revision {}, {}, {}, verified: {}\n",
        path.display(),
        snapshot.revision,
        counted(snapshot.total_keys, "key"),
        output::size(snapshot.size_bytes),
        join_level_names(&record.verified, ", "),
    );
    let space = quota_warning(snapshot.size_bytes, record.space.as_ref(), Timestamp::now());
    let warnings = space.iter().chain(&record.warnings);
    for warning in warnings.map(String::as_str).chain(record.omissions()) {
        text.push_str(&format!("warning: {warning}\n"));
    }
    for missing in &record.archive_missing {
        text.push_str(&format!(
            "warning: the control-plane archive is incomplete: {missing}\n"
        ));
    }
    text
}
