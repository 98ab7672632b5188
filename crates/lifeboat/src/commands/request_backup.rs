//! Implements `kubectl lifeboat backup`, which a `Backup`'s CronJob runs as `request-backup`.

use crate::cli::exit_code::{self, usage_error};
use crate::cli::flags::kubectl_connection::ClusterArgs;
use crate::cli::output;
use crate::cli::process_setup::{runtime, stop_on_signals};
use anyhow::{anyhow, bail};
use cluster_client::node_backup_times::offsite_url;
use operator::request_backup::via_etcd_backup::{BackupRequestOptions, EtcdBackupOwnerJob};
use operator::request_backup::{BackupRequestResult, via_etcd_backup};
use std::time::Duration;

/// Create an EtcdBackup and wait for the result
///
/// When this command runs in a Job, the Job owns the EtcdBackup, so deleting the Job also deletes
/// the EtcdBackup.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  kubectl lifeboat backup
  kubectl lifeboat backup --pvc-name etcd-backups --timeout 1h")]
pub(crate) struct Args {
    /// PersistentVolumeClaim to store the backup in [default: each control-plane node's disk]
    #[arg(
        long,
        value_name = "NAME",
        default_value = "",
        hide_default_value = true
    )]
    pvc_name: String,
    /// Back up only this node [default: all control-plane nodes]
    #[arg(long, value_name = "NAME", conflicts_with = "pvc_name")]
    node: Option<String>,
    /// Name of the Backup resource that this backup belongs to
    #[arg(long, value_name = "NAME")]
    backup: Option<String>,
    /// How long to wait for the backup to finish, including time spent pending
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = crate::cli::flags::parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[arg(long, env = "MY_JOB_NAME", hide = true)]
    job_name: Option<String>,
    #[arg(long, env = "MY_JOB_UID", hide = true)]
    job_uid: Option<String>,
    /// Name of the EtcdBackup [default: a generated name]
    #[arg(long, value_name = "NAME", env = "MY_POD_NAME", help_heading = None)]
    name: Option<String>,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let owner = match (args.job_name, args.job_uid) {
        (Some(name), Some(uid)) => Some(EtcdBackupOwnerJob { name, uid }),
        (None, None) => None,
        _ => {
            return Err(usage_error(
                "--job-name and --job-uid must be used together",
            ));
        }
    };
    let suggest_offsite = owner.is_none() && args.pvc_name.is_empty();
    let options = BackupRequestOptions {
        name: args.name,
        backup: args.backup,
        node: args.node,
        pvc_name: args.pvc_name,
        owner,
        timeout: args.timeout,
    };
    let runtime = runtime()?;
    let (result, destination) = runtime.block_on(async {
        let stop = stop_on_signals()?;
        let client = args.cluster.client().await?;
        let report = |line: &str| eprintln!("{}", output::one_line(line));
        let requested = tokio::select! {
            requested = via_etcd_backup::run(client.clone(), &options, &report) => requested,
            () = stop.wait() => bail!("interrupted. If the EtcdBackup was already created, the backup will continue; \
             check its status with `kubectl get etcdbackups`"),
        };
        let requested = requested.map_err(|error| {
            anyhow!(
                "cannot create the EtcdBackup: {}",
                cluster_client::api_error_message(&error)
            )
        })?;
        // The user may assume that the backup is uploaded immediately. The reminder is skipped
        // without permission to read NodeBackups.
        let url = if suggest_offsite {
            offsite_url(&client).await
        } else {
            None
        };
        anyhow::Ok((requested, url))
    })?;
    match result {
        BackupRequestResult::Completed { name, message } => {
            output::print(&format!("{name}: {}\n", output::one_line(&message)));
            if let Some(url) = destination {
                output::note(&format!(
                    "this backup is currently stored only on the nodes. Uploads to {url} run on a \
                     separate schedule. Run `kubectl lifeboat status` to see the most recent \
                     upload"
                ));
            }
            Ok(exit_code::SUCCESS)
        }
        BackupRequestResult::Failed { name, message } => bail!("{name}: {message}"),
        BackupRequestResult::NotCreated { message } => bail!(message),
    }
}
