//! Implements `etcd-lifeboat export` and `kubectl lifeboat export`.

use crate::cli::exit_code::{self, usage_error};
use crate::cli::flags::kubectl_connection::ClusterArgs;
use crate::cli::output;
use crate::cli::process_setup::{runtime, stop_on_signals};
use crate::cli::progress_bar::TerminalProgress;
use crate::cli::verify_report::format_report;
use anyhow::{Context, bail};
use backup::stop_signal::StopSignalMonitor;
use cluster_client::pods::exec::BackupOnNode;
use disk::progress::SharedMonitor;
use operator::export::{ExportError, ExportEvent, ExportOptions, download};
use std::path::PathBuf;
use std::sync::Arc;

/// Download a backup from a node and verify it locally
///
/// The backup is streamed through the API server and must match its entry in the node's NodeBackup.
/// Because the backup contains the cluster's private keys, it is written to a new directory that
/// only you can read.
///
/// You need permission to get NodeBackups. In the backup servers' namespace, you also need
/// permission to list pods and DaemonSets and to exec into pods (get and create on pods/exec).
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  kubectl lifeboat export node-1
  kubectl lifeboat export node-1/2026-11-22_031500 --to /secure/place
  kubectl lifeboat export node-1/2025-01-01_000000 --unlisted
  kubectl lifeboat export node-1 --from-volume

Exit codes: 0 downloaded and verified, 1 failure or corrupt backup, 2 usage error.")]
pub(crate) struct Args {
    /// Node and backup name, as shown by `list`. If you omit NAME, the node's most recent verified
    /// backup is downloaded. For an additional etcd instance, include its directory, as in
    /// node-1/etcd-events
    #[arg(value_name = "NODE[/NAME]")]
    what: String,
    /// Directory to download the backup into
    #[arg(long, value_name = "DIR", default_value = ".")]
    to: PathBuf,
    /// Skip checking the download against the node's NodeBackup resource. Use this for older
    /// backups, because a NodeBackup lists only the 20 most recent. The backup's integrity is
    /// still verified, but not its authenticity
    #[arg(long)]
    unlisted: bool,
    /// Read the backup from the node's backup PersistentVolume instead of its local disk. If the
    /// node is lost, first make sure that it is powered off, then delete its Node object or taint
    /// it with node.kubernetes.io/out-of-service. This command then mounts the volume in a
    /// temporary pod on another node
    #[arg(long)]
    from_volume: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let Some(backup) = BackupOnNode::parse(&args.what) else {
        return Err(usage_error(format!(
            "{:?} is not a valid node or backup name: expected NODE or NODE/NAME, as shown \
             by `list`",
            args.what
        )));
    };
    if args.from_volume && backup.etcd.is_some() {
        return Err(usage_error(
            "--from-volume can only be used with the main etcd instance; backups of \
             additional etcd instances are not copied to the volume",
        ));
    }
    if let Some(name) = &backup.name {
        let path = args.to.join(name);
        anyhow::ensure!(
            !path.exists(),
            "{} already exists: remove it, or choose another directory with --to",
            path.display()
        );
    }
    output::require_directory(&args.to)?;
    let runtime = runtime()?;
    let bar = TerminalProgress::new();
    let exported = runtime.block_on(export(&args, &backup, &bar));
    bar.finish();
    exported
}

async fn export(args: &Args, backup: &BackupOnNode, bar: &TerminalProgress) -> anyhow::Result<u8> {
    let stop = stop_on_signals()?;
    let client = tokio::select! {
        client = args.cluster.client() => client?,
        () = stop.wait() => bail!(ExportError::Interrupted),
    };
    let options = ExportOptions {
        backup,
        to: &args.to,
        unlisted: args.unlisted,
        from_volume: args.from_volume,
    };
    let monitor: SharedMonitor = Arc::new(bar.clone());
    let notify = |event: ExportEvent<'_>| bar.print(&event.to_string());
    let received = download(&client, &options, &monitor, &notify, stop.wait()).await?;
    let name = received.name().to_string();
    let node = &backup.node;
    let monitor = StopSignalMonitor(stop.clone(), bar.clone());
    // On a separate thread, so that signals are still handled.
    let verifying = tokio::task::spawn_blocking(move || received.verify_and_publish(&monitor));
    let verified = verifying.await;
    bar.finish();
    let (path, report) = verified.context("cannot verify the backup")??;
    if report.ok {
        let size = report.size_bytes.map(output::size).unwrap_or_default();
        output::print(&format!(
            "{}: backup {name} from {node}, {size}, revision {}, verified locally\n",
            path.display(),
            report.revision.unwrap_or_default()
        ));
        return Ok(exit_code::SUCCESS);
    }
    if stop.is_requested() {
        bail!(ExportError::Interrupted);
    }
    output::print(&format_report(&name, &report));
    output::error(
        "the backup stored on the node is corrupt, so downloading it again will not help. The \
         download was removed; try another backup",
    );
    Ok(exit_code::FAILURE)
}
