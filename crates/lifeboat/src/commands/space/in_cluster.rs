//! Implements `kubectl lifeboat space` by running `etcd-lifeboat space` in a backup server pod.
//!
//! During a NOSPACE alarm no new pod can start, but existing pods keep running.

use super::deletion::{delete, tell_way_back};
use super::flags::HowArgs;
use super::report::{Report, overview};
use crate::cli::ask::Consent;
use crate::cli::exit_code;
use crate::cli::output::{self, Format};
use crate::cli::runtime::runtime;
use crate::commands::objects::in_cluster::NodesArgs;
use anyhow::{anyhow, bail};
use etcd_space::remote::BackupServer;
use text::causes::with_causes;
use text::shell::ShellCommand;

const FREE: &str = "kubectl lifeboat space --free";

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
    how: HowArgs,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Format,
    #[command(flatten)]
    nodes: NodesArgs,
}

fn on_a_node(problem: &anyhow::Error, how: &HowArgs) -> anyhow::Error {
    let command = ShellCommand::new("etcd-lifeboat space")
        .flag_if(how.free, "--free")
        .options("--delete", &how.delete);
    anyhow!(
        "{}\nThe plugin requires the API server and a running backup server. If either is \
         unavailable, run the following as root on a control-plane node: {command}",
        output::with_causes(problem)
    )
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let deletions = args.how.deletions()?;
    runtime()?.block_on(async {
        let cluster = args.nodes.cluster.described().await;
        match args.output {
            Format::Table => output::print(&format!("{cluster}\n")),
            Format::Json => output::note(&cluster),
        }
        let looked = async {
            let (client, _) = args.nodes.connect().await?;
            anyhow::Ok(client)
        };
        let client = looked
            .await
            .map_err(|problem| on_a_node(&problem, &args.how))?;
        let look = args.how.look_command();
        let first = async {
            let nodes = args.nodes.servers(&client).nodes().await?;
            anyhow::Ok(BackupServer::first(&client, nodes, &look, &output::note).await?)
        };
        let (server, report): (_, Report) = first
            .await
            .map_err(|problem| on_a_node(&problem, &args.how))?;
        if !args.how.free {
            return show(&args, &server, &report);
        }
        let mut floods = Vec::new();
        let consent = Consent {
            is_given: args.how.yes,
        };
        if !report.is_well() || !deletions.is_empty() {
            let shown = match deletions.is_empty() {
                true => told(&server, &report),
                false => overview(&report.facts, &server.node) + &report.caveats_text(),
            };
            output::note(shown.trim_end());
            let is_refused = !report.refusals.is_empty() && !report.refusals_can_pass;
            let is_forbidden = is_refused || !report.delete_first.is_empty();
            if deletions.is_empty() && is_forbidden {
                return Ok(exit_code::FAILED);
            }
            let asked_as = (cluster.as_str(), consent);
            let known = &report.deletable;
            let back_up = async { Ok(server.back_up().await?) };
            floods = delete(&client, &deletions, known, asked_as, back_up).await?;
            // Confirming a deletion also confirms the remaining steps.
            if floods.is_empty() && !report.is_well() {
                confirm(consent, &cluster, &report)?;
            }
        }
        let free = args.how.free_command();
        let freed = tokio::select! {
            freed = server.free(&free) => freed,
            _ = tokio::signal::ctrl_c() => {
                tell_way_back(&floods);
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
                let now = server.inspect::<Report>(&look).await;
                if let Ok(report) = now
                    && !report.delete_first.is_empty()
                {
                    output::note(&report.text(FREE));
                }
                bail!("{}: {}", server.node, with_causes(&problem));
            }
        };
        let code = show(&args, &server, &report)?;
        tell_way_back(&floods);
        Ok(code)
    })
}

fn told(server: &BackupServer<'_>, report: &Report) -> String {
    overview(&report.facts, &server.node) + &report.text(FREE)
}

fn show(args: &Args, server: &BackupServer<'_>, report: &Report) -> anyhow::Result<u8> {
    output::print(&match args.output {
        Format::Json => output::json(report)?,
        Format::Table => told(server, report),
    });
    Ok(report.exit_code())
}

fn confirm(consent: Consent, cluster: &str, report: &Report) -> anyhow::Result<()> {
    let facts = &report.facts;
    let here = facts.members.iter().find(|member| member.is_here);
    let here = here.map_or_else(String::new, |member| facts.name_of(member.id));
    consent.ask(
        &output::one_line(&here),
        &format!(
            "{cluster}\nThis will run the steps above on the live etcd cluster. A member stops \
             responding while it is being defragmented. Clients connected only to that member \
             will block, and their leases may expire."
        ),
    )
}
