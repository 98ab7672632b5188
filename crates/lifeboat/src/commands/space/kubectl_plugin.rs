//! Implements `kubectl lifeboat space` by running `etcd-lifeboat space` in a backup server pod.
//!
//! During a NOSPACE alarm no new pod can start, but existing pods keep running.

use super::flags::SpaceFlags;
use super::object_deletion::{confirm_and_delete, print_restore_hint};
use super::report::{SpaceReport, overview};
use crate::cli::exit_code;
use crate::cli::output::{self, Format};
use crate::cli::process_setup::runtime;
use crate::cli::prompt::Confirmation;
use crate::commands::objects::kubectl_plugin::NodeSelectionArgs;
use anyhow::{anyhow, bail};
use etcd_space::run_in_pod::PodExecClient;
use text::display::with_causes;
use text::shell::ShellCommand;

const FREE_COMMAND: &str = "kubectl lifeboat space --free";

/// Show etcd's space usage, and recover from a NOSPACE alarm
///
/// Runs `etcd-lifeboat space` in a backup server pod. In that pod's namespace, you need permission
/// to list pods and DaemonSets and to exec into pods (get and create on pods/exec). If no pod is
/// reachable, run `etcd-lifeboat space` as root on a control-plane node instead.
///
/// Without --free, no changes are made. With --free, the command takes a verified backup, compacts
/// old revisions, defragments the members one at a time and clears the alarm. With --delete, it
/// also deletes objects using your credentials. If the command is interrupted, run it again.
///
/// On k0s, the command handles only one member: run it with --node for each controller in turn.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  kubectl lifeboat space
  kubectl lifeboat space --free
  kubectl lifeboat space --free --delete policyreports.wgpolicyk8s.io

Exit codes: 0 etcd accepts writes, 1 space must be freed or a step failed, 2 usage error.")]
pub(crate) struct Args {
    #[command(flatten)]
    flags: SpaceFlags,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Format,
    #[command(flatten)]
    nodes: NodeSelectionArgs,
}

fn suggest_running_on_node(problem: &anyhow::Error, flags: &SpaceFlags) -> anyhow::Error {
    let command = ShellCommand::new("etcd-lifeboat space")
        .flag_if(flags.free, "--free")
        .options("--delete", &flags.delete);
    anyhow!(
        "{}\nThe plugin requires the API server and a running backup server. If either is \
         unavailable, run the following as root on a control-plane node: {command}",
        output::with_causes(problem)
    )
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let deletions = args.flags.deletions()?;
    runtime()?.block_on(async {
        let cluster = args.nodes.cluster.describe_target().await;
        match args.output {
            Format::Table => output::print(&format!("{cluster}\n")),
            Format::Json => output::note(&cluster),
        }
        let on_failure = |problem| suggest_running_on_node(&problem, &args.flags);
        let client = args.nodes.cluster.client().await.map_err(on_failure)?;
        let inspect = args.flags.inspect_command();
        let first = async {
            let nodes = args.nodes.servers(&client).nodes().await?;
            anyhow::Ok(
                PodExecClient::first_available(&client, nodes, &inspect, &output::note).await?,
            )
        };
        let (server, report): (_, SpaceReport) = first.await.map_err(on_failure)?;
        if !args.flags.free {
            return print_report(&args, &server, &report);
        }
        let (mut deleted, mut has_failed) = (Vec::new(), false);
        let confirmation = Confirmation {
            is_given: args.flags.yes,
        };
        if !report.is_healthy() || !deletions.is_empty() {
            let shown = if deletions.is_empty() {
                render_report(&server, &report)
            } else {
                overview(&report.facts, &server.node) + &report.caveats_text()
            };
            output::note(shown.trim_end());
            let is_refused = !report.refusals.is_empty() && !report.refusals_can_pass;
            let is_forbidden = is_refused || !report.delete_first.is_empty();
            if deletions.is_empty() && is_forbidden {
                return Ok(exit_code::FAILURE);
            }
            let prompt = (cluster.as_str(), confirmation);
            let deletable = &report.deletable;
            let back_up = async { Ok(server.back_up().await?) };
            (deleted, has_failed) =
                confirm_and_delete(&client, &deletions, deletable, prompt, back_up).await?;
            // Confirming a deletion also confirms the remaining steps.
            if deleted.is_empty() && !report.is_healthy() {
                confirm(confirmation, &cluster, &report)?;
            }
        }
        let free = args.flags.free_command();
        let freed = tokio::select! {
            freed = server.reclaim(&free) => freed,
            _ = tokio::signal::ctrl_c() => {
                print_restore_hint(&deleted);
                bail!(
                    "interrupted, but the operation is still running on node {}. To check its \
                     progress, run: kubectl lifeboat space",
                    server.node
                );
            }
        };
        let report = match freed {
            Ok(report) => report,
            Err(problem) => {
                // The attempt may have revealed that the live objects alone exceed the quota.
                let now = server.inspect::<SpaceReport>(&inspect).await;
                if let Ok(report) = now
                    && !report.delete_first.is_empty()
                {
                    output::note(&report.render(FREE_COMMAND));
                }
                bail!("{}: {}", server.node, with_causes(&problem));
            }
        };
        let code = print_report(&args, &server, &report)?;
        print_restore_hint(&deleted);
        Ok(if has_failed { exit_code::FAILURE } else { code })
    })
}

fn render_report(server: &PodExecClient<'_>, report: &SpaceReport) -> String {
    overview(&report.facts, &server.node) + &report.render(FREE_COMMAND)
}

fn print_report(
    args: &Args,
    server: &PodExecClient<'_>,
    report: &SpaceReport,
) -> anyhow::Result<u8> {
    output::print(&match args.output {
        Format::Json => output::json(report)?,
        Format::Table => render_report(server, report),
    });
    Ok(report.exit_code())
}

fn confirm(confirmation: Confirmation, cluster: &str, report: &SpaceReport) -> anyhow::Result<()> {
    let space = &report.facts;
    let local = space.members.iter().find(|member| member.is_here);
    let local = local.map_or_else(String::new, |member| space.member_name(member.id));
    confirmation.confirm_member(
        &output::one_line(&local),
        &format!(
            "{cluster}\nThis will run the steps above on the live etcd cluster. A member stops \
             responding while it is being defragmented. Clients connected only to that member \
             will block, and their leases may expire."
        ),
    )
}
