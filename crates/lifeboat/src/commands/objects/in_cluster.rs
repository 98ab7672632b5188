//! `kubectl lifeboat get` and `kubectl lifeboat log`.

use super::combined::combined;
use super::from_nodes::NodesArgs;
use super::line::Line;
use super::log::LogArgs;
use super::log_table::{self, LogFormat};
use super::print::{Printer, ShowArgs};
use super::top;
use super::upgrade_check::{self, ToArgs, UpgradeFormat};
use super::which::{BEFORE_DELETION, WhenArgs, WhichArgs};
use crate::cli::output;
use crate::cli::runtime::runtime;
use anyhow::Context;
use jiff::Zoned;
use kube::Client;
use policy::point_in_time::moment;

/// Show objects as they were at a point in time
///
/// Queries the backup servers on the control-plane nodes. Requires permission to exec into pods
/// (get and create on pods/exec) and to list pods and DaemonSets in the backup servers' namespace.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  kubectl lifeboat get configmap web -n shop --at yesterday -o yaml
  kubectl lifeboat get all -n shop --at before-deletion
  kubectl lifeboat get deployments -A --at \"2026-12-20 22:00\"

Exit codes: 0 success, 1 not found or results incomplete, 2 usage error.")]
pub(crate) struct GetArgs {
    #[command(flatten)]
    which: WhichArgs,
    #[command(flatten)]
    when: WhenArgs,
    #[command(flatten)]
    show: ShowArgs,
    #[command(flatten)]
    nodes: NodesArgs,
}

/// Show the change history of objects: who changed what, and when
///
/// Queries the backup servers on the control-plane nodes, which keep a log of all changes for the
/// last few days. Status-only changes are omitted unless you pass --status.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  kubectl lifeboat history deployment/web -n shop
  kubectl lifeboat history deployment/web -n shop --since 2d -p
  kubectl lifeboat history all -n shop --since 1h")]
pub(crate) struct LogInClusterArgs {
    #[command(flatten)]
    which: WhichArgs,
    #[command(flatten)]
    how: LogArgs,
    #[command(flatten)]
    nodes: NodesArgs,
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
    which: WhichArgs,
    /// Start time, such as 1h (one hour ago), yesterday or "2026-12-20 22:00"
    #[arg(long, alias = "at", value_name = "WHEN")]
    since: String,
    /// End time [default: the most recent known state]
    #[arg(long, alias = "to", value_name = "WHEN")]
    until: Option<String>,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: LogFormat,
    #[command(flatten)]
    nodes: NodesArgs,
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
    output: LogFormat,
    #[command(flatten)]
    nodes: NodesArgs,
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
    to: ToArgs,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    output: UpgradeFormat,
    #[command(flatten)]
    nodes: NodesArgs,
}

/// A time that means the same in every zone.
fn absolute(text: &str) -> anyhow::Result<String> {
    match text {
        BEFORE_DELETION => Ok(text.into()),
        text => Ok(moment(text, &Zoned::now())?.to_string()),
    }
}

impl WhichArgs {
    /// The same flags for the command on the node.
    fn forwarded(&self, default_namespace: &str) -> Vec<String> {
        let mut flags = Vec::new();
        match self.all_namespaces {
            true => flags.push("--all-namespaces".into()),
            false => {
                let namespace = self.namespace.as_deref().unwrap_or(default_namespace);
                flags.push(format!("--namespace={namespace}"));
            }
        }
        if let Some(selector) = &self.selector {
            flags.push(format!("--selector={selector}"));
        }
        flags.push("--".into());
        flags.extend(self.what.iter().cloned());
        flags
    }
}

/// The command that shows objects on a node.
pub(crate) fn get_command(
    which: &WhichArgs,
    when: &WhenArgs,
    default_namespace: &str,
) -> anyhow::Result<Vec<String>> {
    let mut command = vec!["get".to_string(), "--output=lines".into()];
    if let Some(at) = &when.at {
        command.push(format!("--at={}", absolute(at)?));
    }
    if let Some(revision) = when.at_revision {
        command.push(format!("--at-revision={revision}"));
    }
    command.extend(which.forwarded(default_namespace));
    Ok(command)
}

/// The command that shows all known changes of objects on a node.
pub(crate) fn log_command(which: &WhichArgs) -> Vec<String> {
    let limit = format!("--limit={}", u16::MAX);
    let mut command = vec!["log".to_string(), "--output=lines".into(), limit];
    command.extend(which.forwarded(""));
    command
}

impl NodesArgs {
    /// The client, and the namespace of its context.
    pub(crate) async fn connect(&self) -> anyhow::Result<(Client, String)> {
        let (config, client) = self.cluster.config_and_client().await?;
        Ok((client, config.default_namespace))
    }
}

pub(crate) fn get(args: GetArgs) -> anyhow::Result<u8> {
    let lines = runtime()?.block_on(async {
        let (client, namespace) = args.nodes.connect().await?;
        let command = get_command(&args.which, &args.when, &namespace)?;
        args.nodes.ask(&client, &command).await
    })?;
    let mut printer = Printer::new(args.show, args.which.is_one());
    for line in lines {
        if printer.take(line)?.is_break() {
            break;
        }
    }
    printer.finish()
}

pub(crate) fn log(args: LogInClusterArgs) -> anyhow::Result<u8> {
    let how = &args.how;
    let mut command = vec![
        "log".to_string(),
        "--output=lines".into(),
        format!("--limit={}", how.limit),
    ];
    if let Some(since) = &how.since {
        command.push(format!("--since={}", absolute(since)?));
    }
    if how.status {
        command.push("--status".into());
    }
    if how.sum {
        command.push("--sum".into());
    }
    if let Some(until) = &how.until {
        command.push(format!("--until={}", absolute(until)?));
    }
    let lines = runtime()?.block_on(async {
        let (client, namespace) = args.nodes.connect().await?;
        command.extend(args.which.forwarded(&namespace));
        if how.sum {
            return args.nodes.ask(&client, &command).await;
        }
        let (histories, problems) = args.nodes.ask_all(&client, &command).await?;
        for problem in problems {
            output::note(&format!(
                "{problem}. Changes recorded only on that node are not shown"
            ));
        }
        Ok(combined(histories, usize::from(how.limit)))
    })?;
    log_table::print(lines, how.output, how.patch)
}

pub(crate) fn diff(args: DiffArgs) -> anyhow::Result<u8> {
    let mut command = vec![
        "log".to_string(),
        "--output=lines".into(),
        "--sum".into(),
        format!("--since={}", absolute(&args.since)?),
    ];
    if let Some(until) = &args.until {
        command.push(format!("--until={}", absolute(until)?));
    }
    let lines = runtime()?.block_on(async {
        let (client, namespace) = args.nodes.connect().await?;
        command.extend(args.which.forwarded(&namespace));
        args.nodes.ask(&client, &command).await
    })?;
    log_table::print(lines, args.output, true)
}

pub(crate) fn top_command() -> [String; 2] {
    ["top".into(), "--output=lines".into()]
}

pub(crate) fn top(args: TopArgs) -> anyhow::Result<u8> {
    let lines = runtime()?.block_on(async {
        let (client, _) = args.nodes.connect().await?;
        args.nodes.ask(&client, &top_command()).await
    })?;
    let found = lines.into_iter().find_map(|line| match line {
        Line::Top(top) => Some(top),
        _ => None,
    });
    top::print(found.context("the node returned no data")?, args.output)
}

pub(crate) fn upgrade_check(args: UpgradeCheckArgs) -> anyhow::Result<u8> {
    let mut command = vec!["upgrade-check".to_string(), "--output=lines".into()];
    command.extend(args.to.to.map(|version| format!("--to={version}")));
    let (answers, problems) = runtime()?.block_on(async {
        let (client, _) = args.nodes.connect().await?;
        args.nodes.ask_all(&client, &command).await
    })?;
    let answers = answers.into_iter().flatten().filter_map(|line| match line {
        Line::UpgradeCheck(answer) => Some(*answer),
        _ => None,
    });
    let answer = ::upgrade_check::merged(answers.collect());
    let mut answer = answer.context("the nodes returned no data")?;
    let files = problems.iter();
    let files = files.map(|problem| {
        format!(
            "control-plane files and etcd status on a node that could not be queried \
             ({problem})"
        )
    });
    answer.not_checked.extend(files);
    upgrade_check::print(answer, args.output)
}
