//! `kubectl lifeboat space`. It runs `etcd-lifeboat space` in the pod of a backup server: under the alarm, no pod can start, but those that run go on.

use super::deletion::{delete, tell_way_back};
use super::flags::HowArgs;
use super::report::{Report, overview};
use crate::cli::ask::Consent;
use crate::cli::exit_code;
use crate::cli::output::{self, Format};
use crate::cli::runtime::runtime;
use crate::commands::objects::in_cluster::NodesArgs;
use anyhow::{Context, anyhow, bail, ensure};
use cluster_client::names::REPOSITORY;
use cluster_client::pods::exec;
use cluster_client::pods::exec::{Said, Unsupported};
use kube::Client;
use std::time::Duration;
use text::shell::ShellCommand;

const FREE: &str = "kubectl lifeboat space --free";
/// To read a large backup takes some seconds.
const LOOKS_WITHIN: Duration = Duration::from_secs(300);
/// A step tells when it begins, and a backup or a defragmentation of a large etcd takes minutes.
const SILENT_AT_MOST: Duration = Duration::from_secs(1800);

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

/// A node whose backup server answers.
struct Asked<'c> {
    client: &'c Client,
    node: String,
}

impl Asked<'_> {
    async fn said(&self, command: &[String], silent_at_most: Duration) -> anyhow::Result<Said> {
        let pod = exec::find(self.client, &self.node).await?;
        let command: Vec<_> = command.iter().map(String::as_str).collect();
        let mut process = exec::start(self.client, &pod, REPOSITORY, &command).await?;
        Ok(exec::watch(&mut process, silent_at_most, &output::note).await?)
    }

    /// Makes the proven backup from before objects are deleted.
    async fn back_up(&self) -> anyhow::Result<()> {
        let command = ["space".to_string(), "--only-back-up".into()];
        let said = self.said(&command, SILENT_AT_MOST).await?;
        match said.complaint {
            _ if said.has_succeeded => Ok(()),
            Some(complaint) => bail!("{}: {complaint}", self.node),
            None => bail!("{}: the command failed without an error message", self.node),
        }
    }

    async fn look(&self, how: &HowArgs) -> anyhow::Result<Report> {
        report(self.said(&how.look_command(), LOOKS_WITHIN).await?)
    }

    async fn free(&self, how: &HowArgs) -> anyhow::Result<Report> {
        let said = self.said(&how.free_command(), SILENT_AT_MOST).await;
        let said = said.context(
            "cannot determine whether the operation completed; rerun the command to resume it",
        )?;
        report(said)
    }
}

/// What a node has answered. Its exit code also says whether something is to do.
fn report(said: Said) -> anyhow::Result<Report> {
    let report = serde_json::from_slice(&said.stdout);
    match said.complaint {
        Some(complaint) if report.is_err() => {
            let is_old = Unsupported::detect(&complaint) == Some(Unsupported::Command);
            ensure!(
                !is_old,
                "the backup server is too old to support this command; upgrade it to the same \
                 version as this plugin"
            );
            bail!(complaint)
        }
        _ => report.context(
            "cannot parse the backup server's response (the server may be running a different \
             version of etcd-lifeboat than this plugin)",
        ),
    }
}

/// The first node that can say how full etcd is.
async fn look<'c>(args: &Args, client: &'c Client) -> anyhow::Result<(Asked<'c>, Report)> {
    let mut problems = Vec::new();
    for node in args.nodes.servers(client).nodes().await? {
        let asked = Asked { client, node };
        match asked.look(&args.how).await {
            Ok(report) => return Ok((asked, report)),
            Err(problem) => {
                problems.push(format!("{}: {}", asked.node, output::with_causes(&problem)));
            }
        }
    }
    bail!(problems.join("\n"))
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
        let (asked, report) = look(&args, &client)
            .await
            .map_err(|problem| on_a_node(&problem, &args.how))?;
        if !args.how.free {
            return show(&args, &asked, &report);
        }
        let mut floods = Vec::new();
        let consent = Consent {
            is_given: args.how.yes,
        };
        if !report.is_well() || !deletions.is_empty() {
            let shown = match deletions.is_empty() {
                true => told(&asked, &report),
                false => overview(&report.facts, &asked.node) + &report.caveats_text(),
            };
            output::note(shown.trim_end());
            let is_refused = !report.refusals.is_empty() && !report.refusals_can_pass;
            let is_forbidden = is_refused || !report.delete_first.is_empty();
            if deletions.is_empty() && is_forbidden {
                return Ok(exit_code::FAILED);
            }
            let asked_as = (cluster.as_str(), consent);
            let known = &report.deletable;
            let back_up = asked.back_up();
            floods = delete(&client, &deletions, known, asked_as, back_up).await?;
            // The number of objects was for all of it.
            if floods.is_empty() && !report.is_well() {
                confirm(consent, &cluster, &report)?;
            }
        }
        let freed = tokio::select! {
            freed = asked.free(&args.how) => freed,
            _ = tokio::signal::ctrl_c() => {
                tell_way_back(&floods);
                bail!(
                    "interrupted, but the operation is still running on node {}. To check its \
                     progress, run: kubectl lifeboat space",
                    asked.node
                );
            }
        };
        let report = match freed {
            Ok(report) => report,
            Err(problem) => {
                // It can be known only now that the objects do not fit.
                let now = asked.look(&args.how).await;
                if let Ok(report) = now
                    && !report.delete_first.is_empty()
                {
                    output::note(&report.text(FREE));
                }
                bail!("{}: {}", asked.node, output::with_causes(&problem));
            }
        };
        let code = show(&args, &asked, &report)?;
        tell_way_back(&floods);
        Ok(code)
    })
}

fn told(asked: &Asked<'_>, report: &Report) -> String {
    overview(&report.facts, &asked.node) + &report.text(FREE)
}

fn show(args: &Args, asked: &Asked<'_>, report: &Report) -> anyhow::Result<u8> {
    output::print(&match args.output {
        Format::Json => output::json(report)?,
        Format::Table => told(asked, report),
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
