//! Implements `kubectl lifeboat get`, `history`, `diff`, `top` and `upgrade-check`.

use super::history_output::{self, HistoryFormat};
use super::object_output;
use super::upgrade_check::{self, TargetVersionArgs, UpgradeFormat};
use super::{get, object_history, top};
use crate::cli::flags::kubectl_connection::ClusterArgs;
use crate::cli::process_setup::runtime;
use crate::commands::objects::selector_args::{ObjectSelectorArgs, parse_optional_time};
use kube::Client;
use queries::PointInTime;
use queries::remote::{BackupServerClient, RemoteHistory};
use queries::{ClusterHistory, DiffQuery, GetQuery};
use tokio::runtime::Runtime;

#[derive(Debug, clap::Args)]
pub(crate) struct NodeSelectionArgs {
    /// Query only this node [default: try each node until one returns complete results]
    #[arg(long, value_name = "NAME")]
    pub(crate) node: Option<String>,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

/// Show objects as they were at a point in time
///
/// Queries the backup servers on the control-plane nodes. Requires permission to exec into pods
/// (get and create on pods/exec) and to list pods and DaemonSets in the backup servers' namespace.
///
/// With --from, reads a backup or snapshot instead, and with --backup-dir, a copy of a
/// node's backup directory. Both work without a cluster and ignore the kubeconfig, including its
/// default namespace.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  kubectl lifeboat get configmap web -n shop --at yesterday -o yaml
  kubectl lifeboat get all -n shop --at before-deletion
  kubectl lifeboat get deployments -A --at \"2026-12-20 22:00\"

Exit codes: 0 success, 1 not found or results incomplete, 2 usage error.")]
#[command(mut_args(require_local_source), group = clap::ArgGroup::new("local").multiple(true))]
pub(crate) struct GetArgs {
    #[command(flatten)]
    query: get::Args,
    #[command(flatten, next_help_heading = None)]
    nodes: NodeSelectionArgs,
}

/// Show the change history of objects: who changed what, and when
///
/// Queries the backup servers on the control-plane nodes, which keep a log of all changes for the
/// last few days. Status-only changes are omitted unless you pass --status.
///
/// With --from, reads continuous off-site backups instead, and with --backup-dir, a copy of a
/// node's backup directory. Both work without a cluster and ignore the kubeconfig, including its
/// default namespace.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  kubectl lifeboat history deployment/web -n shop
  kubectl lifeboat history deployment/web -n shop --since 2d -p
  kubectl lifeboat history all -n shop --since 1h")]
#[command(mut_args(require_local_source), group = clap::ArgGroup::new("local").multiple(true))]
pub(crate) struct LogInClusterArgs {
    #[command(flatten)]
    query: object_history::Args,
    #[command(flatten, next_help_heading = None)]
    nodes: NodeSelectionArgs,
}

/// Compare objects between two points in time
///
/// Queries the backup servers on the control-plane nodes. Status-only changes are omitted.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  kubectl lifeboat diff all -n shop --since \"yesterday 22:00\"
  kubectl lifeboat diff deployments -A --since 2d --until yesterday")]
pub(crate) struct DiffArgs {
    #[command(flatten)]
    objects: ObjectSelectorArgs,
    /// Start time, such as 1h (one hour ago), yesterday or "2026-12-20 22:00"
    #[arg(long, alias = "at", value_name = "WHEN")]
    since: String,
    /// End time [default: the most recent known state]
    #[arg(long, alias = "to", value_name = "WHEN")]
    until: Option<String>,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: HistoryFormat,
    #[command(flatten)]
    nodes: NodeSelectionArgs,
}

/// Show which resources use the most space in etcd and who writes them
///
/// Queries a backup server, which reads its most recent backup and the last 24 hours of changes.
/// This puts no load on etcd.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  kubectl lifeboat top
  kubectl lifeboat top --output json")]
pub(crate) struct TopArgs {
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: HistoryFormat,
    #[command(flatten)]
    nodes: NodeSelectionArgs,
}

/// Check the cluster for problems that would break its next upgrade
///
/// Queries the backup servers on all control-plane nodes, which read their most recent backups,
/// control-plane archives and change logs. Makes no changes. Requires permission to exec into pods
/// (get and create on pods/exec) and to list pods and DaemonSets in the backup servers' namespace.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  kubectl lifeboat upgrade-check
  kubectl lifeboat upgrade-check --to 1.37 --output json

Exit codes: 0 no blockers, 1 blockers found or result unknown, 2 usage error.")]
pub(crate) struct UpgradeCheckArgs {
    #[command(flatten)]
    to: TargetVersionArgs,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    output: UpgradeFormat,
    #[command(flatten)]
    nodes: NodeSelectionArgs,
}

/// Restricts the flags that have no effect on a query to the backup servers.
fn require_local_source(flag: clap::Arg) -> clap::Arg {
    match flag.get_long().unwrap_or_default() {
        "from" => flag.group("local").conflicts_with("node"),
        "backup-dir" => flag
            .group("local")
            .default_value(None)
            .conflicts_with("node"),
        "newest" | "encryption-config" | "etcd-prefix" | "offsite-key" | "raw" => {
            flag.requires("local").conflicts_with("node")
        }
        _ => flag,
    }
}

impl NodeSelectionArgs {
    pub(crate) fn servers(&self, client: &Client) -> BackupServerClient {
        BackupServerClient {
            client: client.clone(),
            node: self.node.clone(),
            warn: object_output::warning_printer(),
        }
    }

    /// Returns the cluster's history and the context's namespace.
    fn history<'r>(&self, runtime: &'r Runtime) -> anyhow::Result<(RemoteHistory<'r>, String)> {
        let (config, client) = runtime.block_on(self.cluster.config_and_client())?;
        let servers = self.servers(&client);
        Ok((RemoteHistory { servers, runtime }, config.default_namespace))
    }
}

pub(crate) fn get(args: GetArgs) -> anyhow::Result<u8> {
    let GetArgs { query: args, nodes } = args;
    if args.source.is_local() {
        os::process::raise_open_files_limit();
        return get::run(args);
    }
    let at = args
        .point
        .parse_for_objects(false)?
        .unwrap_or(PointInTime::Newest);
    let runtime = runtime()?;
    let (history, namespace) = nodes.history(&runtime)?;
    let query = GetQuery {
        objects: args.objects.to_selector(&namespace),
        at,
    };
    object_output::objects(&history, &query, args.show, args.objects.is_single_object())
}

pub(crate) fn log(args: LogInClusterArgs) -> anyhow::Result<u8> {
    let LogInClusterArgs { query: args, nodes } = args;
    if args.source.is_local() {
        os::process::raise_open_files_limit();
        return object_history::run(args);
    }
    // Report an invalid time before connecting. The default namespace is filled in afterward.
    let mut query = args.log.query(args.objects.to_selector(""))?;
    let runtime = runtime()?;
    let (history, namespace) = nodes.history(&runtime)?;
    query.objects = args.objects.to_selector(&namespace);
    history_output::print(args.log.output, args.log.patch, |sink| {
        history.log(&query, sink)
    })
}

pub(crate) fn diff(args: DiffArgs) -> anyhow::Result<u8> {
    let since = parse_optional_time(Some(&args.since))?;
    let until = parse_optional_time(args.until.as_deref())?;
    let runtime = runtime()?;
    let (history, namespace) = args.nodes.history(&runtime)?;
    let query = DiffQuery {
        objects: args.objects.to_selector(&namespace),
        since,
        until,
    };
    history_output::print(args.output, true, |sink| history.diff(&query, sink))
}

pub(crate) fn top(args: TopArgs) -> anyhow::Result<u8> {
    let runtime = runtime()?;
    let (history, _) = args.nodes.history(&runtime)?;
    top::print(history.top()?, args.output)
}

pub(crate) fn upgrade_check(args: UpgradeCheckArgs) -> anyhow::Result<u8> {
    let runtime = runtime()?;
    let (history, _) = args.nodes.history(&runtime)?;
    upgrade_check::print(history.upgrade_check(args.to.to)?, args.output)
}
