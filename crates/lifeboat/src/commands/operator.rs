//! Implements `etcd-lifeboat operator`.

use crate::cli::exit_code::{self, usage_error};
use crate::cli::flags::secure_metrics::SecureMetricsArgs;
use crate::cli::output;
use crate::cli::process_setup::{LogFormat, runtime, start_logging, stop_on_signals};
use anyhow::Context;
use cluster_api::annotations::placement::StorageMode;
use cluster_client::cluster_info::FEATURE_GATE;
use cluster_client::host_mounts::parse_node_directory;
use operator::options::{EnabledControllers, OperatorOptions};
use platform::NodeFileLayout;
use std::net::SocketAddr;

/// Back up etcd on every control-plane node of a Kubernetes cluster
///
/// On first start, the operator creates Backup/default and a DaemonSet of backup servers for it.
/// Each additional Backup gets a CronJob, and each EtcdBackup gets one or more Jobs. The operator
/// connects to the cluster using its pod's service account or KUBECONFIG. You can run several
/// replicas: one is active and the others are on standby.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat operator --image registry.example/etcd-lifeboat:0.1.0
  etcd-lifeboat operator --image registry.example/etcd-lifeboat:0.1.0 \\
      --feature-gates AutomatedEtcdBackup=false")]
pub(crate) struct Args {
    /// Container image for the pods that the operator creates
    #[arg(long, value_name = "IMAGE")]
    image: String,
    /// Feature gates; AutomatedEtcdBackup is enabled by default
    #[arg(long, value_name = "NAME=BOOL[,…]", default_value = "")]
    feature_gates: String,
    /// Controllers to run: * enables all of them, -NAME disables one
    #[arg(
        long,
        value_name = "NAME[,…]",
        default_value = "*",
        allow_hyphen_values = true
    )]
    controllers: String,
    /// Layout of etcd's files on the nodes. One of static-pod, openshift, kubespray, rancher,
    /// microshift, kops, kops-container-os, k0s or talos. The lifeboat.etcd.io/node-layout label
    /// overrides this for an individual node [default: detected from the cluster]
    #[arg(long, value_name = "LAYOUT")]
    node_layout: Option<String>,
    /// Additional host directory to mount. Its files can then be backed up with the other
    /// control-plane files. The installed manifests must allow access to this directory
    #[arg(long, value_name = "DIR", value_parser = parse_node_directory)]
    node_directory: Vec<String>,
    /// etcd image that nightly restore drills start in a Job. Use the version that the cluster runs
    /// [default: drills do not start etcd]
    #[arg(long, value_name = "IMAGE", value_parser = operator::install::drill_admission::parse_image)]
    drill_image: Option<String>,
    /// Storage mode for Backup/default: auto, auto-pvc, hostPath or pvc. Controls whether backups
    /// are also copied from the local disks to persistent volumes. The lifeboat.etcd.io/storage
    /// annotation on Backup/default takes precedence
    #[arg(long, value_name = "STORAGE", default_value = "auto")]
    storage: String,
    /// Listen address for /metrics, /healthz and /readyz; port 0 selects a free port
    #[arg(long, value_name = "ADDRESS", default_value = DEFAULT_LISTEN_ADDRESS)]
    listen: SocketAddr,
    #[command(flatten)]
    secure_metrics: SecureMetricsArgs,
    /// Extra flags for backup Jobs
    #[arg(long, value_name = "FLAG", hide = true, allow_hyphen_values = true)]
    backup_flag: Vec<String>,
    /// Extra flags for the pods that copy backups to volumes
    #[arg(long, value_name = "FLAG", hide = true, allow_hyphen_values = true)]
    volume_flag: Vec<String>,
    /// Extra flags for the backup servers
    #[arg(long, value_name = "FLAG", hide = true, allow_hyphen_values = true)]
    server_flag: Vec<String>,
    /// Identity of this replica in the leader election Lease [default: hostname and process ID]
    #[arg(long, value_name = "NAME", env = "POD_NAME", help_heading = None)]
    identity: Option<String>,
    /// Log format
    #[arg(long, value_enum, default_value = "text", help_heading = None)]
    log_format: LogFormat,
}

/// Differs from the port of the backup server, which may run on the same node.
const DEFAULT_LISTEN_ADDRESS: &str = "127.0.0.1:29380";

async fn connect() -> anyhow::Result<kube::Client> {
    let settings =
        kubeconfig::ConnectionSettings::load(&kubeconfig::KubeconfigOverrides::default())?;
    if settings.is_in_cluster {
        // This client reloads the cluster's CA certificate when it is rotated.
        let config = kube::Config::incluster()?;
        return cluster_client::connect(config)
            .context("cannot use the in-cluster connection settings");
    }
    let client = kubeconfig::KubeClientFactory::new(settings)?
        .client()
        .await?;
    Ok(cluster_client::with_request_timeout(client, None))
}

/// Runs the operator until it receives a shutdown signal or loses its Lease.
pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let automated_backup = parse_feature_gates(&args.feature_gates).map_err(usage_error)?;
    let controllers = EnabledControllers::parse(&args.controllers).map_err(usage_error)?;
    let layout = args.node_layout.as_deref().map(NodeFileLayout::parse);
    let layout = layout.transpose().map_err(usage_error)?;
    let storage = StorageMode::parse(&args.storage)
        .map_err(|problem| usage_error(format!("--storage: {problem}")))?;
    start_logging(args.log_format);
    let identity = args.identity.unwrap_or_else(|| {
        let host = os::process::host_name();
        format!("{host}-{}", std::process::id())
    });
    let secure_listener = args.secure_metrics.listener();
    let options = OperatorOptions {
        image: args.image,
        automated_backup,
        identity,
        controllers,
        layout,
        drill_image: args.drill_image,
        node_directories: args.node_directory,
        storage,
        secure_metrics: secure_listener.is_some(),
        volume_flags: args.volume_flag,
        server_flags: args.server_flag,
        backup_flags: args.backup_flag,
    };
    let runtime = runtime()?;
    let result = runtime.block_on(async {
        let stop = stop_on_signals()?;
        let client = connect().await?;
        server::operator_server::run(client, options, args.listen, secure_listener, &stop)
            .await
            .context("the operator is shutting down")?;
        anyhow::Ok(stop.is_requested())
    });
    // Always exit, so that the remaining tasks cannot write. The next process waits for the Lease.
    match result {
        Ok(true) => Ok(exit_code::SUCCESS),
        Ok(false) => anyhow::bail!("a controller stopped unexpectedly"),
        Err(error) => {
            output::error(&output::with_causes(&error));
            Ok(exit_code::FAILURE)
        }
    }
}

fn parse_feature_gates(gates: &str) -> Result<bool, String> {
    let mut on = true;
    for gate in gates
        .split(',')
        .map(str::trim)
        .filter(|gate| !gate.is_empty())
    {
        on = match gate.split_once('=') {
            Some((FEATURE_GATE, "true")) => true,
            Some((FEATURE_GATE, "false")) => false,
            _ => {
                return Err(format!(
                    "--feature-gates {gate:?}: expected {FEATURE_GATE}=true or {FEATURE_GATE}=false"
                ));
            }
        };
    }
    Ok(on)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn feature_gate_is_enabled_by_default() {
        assert_eq!(parse_feature_gates(""), Ok(true));
        assert_eq!(parse_feature_gates("AutomatedEtcdBackup=false"), Ok(false));
        assert_eq!(parse_feature_gates(" AutomatedEtcdBackup=true ,"), Ok(true));
        for wrong in [
            "AutomatedEtcdBackup",
            "Other=true",
            "AutomatedEtcdBackup=maybe",
        ] {
            assert!(
                parse_feature_gates(wrong)
                    .unwrap_err()
                    .contains("expected AutomatedEtcdBackup"),
                "{wrong}"
            );
        }
    }
}
