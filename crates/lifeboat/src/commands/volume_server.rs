//! Implements `etcd-lifeboat volume-server`, which runs in the pod that mounts a node's volume.

use crate::cli::exit_code::{self, usage_error};
use crate::cli::flags::retention::{RetentionArgs, RetentionTypeArg};
use crate::cli::process_setup::{LogFormat, runtime, start_logging, stop_on_signals};
use host::sandbox;
use repository::directory::DEFAULT_ROOT;
use server::volume_copy_server::{self, VolumeServerOptions, VolumeServerOutcome};
use std::path::PathBuf;
use std::time::Duration;

const DEFAULT_MAX_BACKUPS: u64 = 3;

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
    kind: RetentionTypeArg,
    #[command(flatten)]
    retention: RetentionArgs,
    /// Name of this node, used to report the volume's status in the node's NodeBackup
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
    let policy = args
        .retention
        .policy(args.kind, DEFAULT_MAX_BACKUPS)
        .map_err(usage_error)?;
    anyhow::ensure!(
        args.volume_path.is_dir(),
        "--volume-path {}: no such directory; mount the volume there first",
        args.volume_path.display()
    );
    start_logging(args.log_format);
    if let Err(problem) = sandbox::restrict_writes_to(&args.volume_path) {
        tracing::warn!(
            "cannot enable the filesystem sandbox: {problem}. Continuing without it, so this \
             process can write outside the volume directory"
        );
    }
    let options = VolumeServerOptions {
        backup_path: args.backup_path,
        volume_path: args.volume_path,
        policy,
        node_name: args.node_name,
        once: args.once,
    };
    let runtime = runtime()?;
    let code = runtime.block_on(async {
        match volume_copy_server::run(&options, stop_on_signals()?).await? {
            VolumeServerOutcome::Done => Ok(exit_code::SUCCESS),
            VolumeServerOutcome::CopyFailed => Ok(exit_code::FAILURE),
        }
    });
    // A copy that is blocked on a hung disk must not keep the process alive.
    runtime.shutdown_timeout(Duration::from_millis(200));
    code
}
