//! Implements `etcd-lifeboat status`, `kubectl lifeboat status` and `kubectl lifeboat list`.

use crate::cli::color::Painter;
use crate::cli::exit_code;
use crate::cli::flags::kubectl_connection::ClusterArgs;
use crate::cli::output::{self, Format, or_dash};
use crate::cli::process_setup::runtime;
use anyhow::anyhow;
use cluster_api::resources::OffsiteStatus;
use cluster_client::status::etcd_write_check;
use cluster_client::status::overview::{self, ClusterOverview, NodeOverview};
use cluster_client::status::runbook::{self, RunbookFreshness};
use jiff::Timestamp;
use kube::Client;
use serde::Serialize;
use std::time::Duration;
use text::display::format_duration;

/// Keeps an unresponsive API server from blocking the command for minutes.
const API_TIMEOUT: Duration = Duration::from_secs(20);

/// Show the backup status of every node and report any problems
///
/// Exits with status 1 if a node's most recent verified backup is stale, a Backup reports a
/// problem, or etcd is rejecting writes.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat status
  etcd-lifeboat status --output json")]
pub(crate) struct Args {
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Format,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The command's output. Scripts depend on its JSON.
#[derive(Serialize)]
struct StatusOutput<'s> {
    #[serde(flatten)]
    overview: &'s ClusterOverview,
    #[serde(skip_serializing_if = "Option::is_none")]
    runbook: Option<&'s RunbookFreshness>,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let now = Timestamp::now();
    let (overview, runbook) = runtime()?.block_on(async {
        let client = args.cluster.client().await?;
        let runbook = async {
            let reading = tokio::time::timeout(API_TIMEOUT, runbook::read_status(&client));
            Ok(reading.await.ok().flatten())
        };
        let writes = async { Ok(etcd_write_check::observe(&client).await) };
        let (overview, runbook, writes) =
            futures::try_join!(read_overview(&client, now), runbook, writes)?;
        anyhow::Ok((overview.with_writes(writes), runbook))
    })?;
    let text = match args.output {
        Format::Json => output::json(&StatusOutput {
            overview: &overview,
            runbook: runbook.as_ref(),
        })?,
        Format::Table => {
            let nodes = Painter::stdout().columns(&table(&overview, now), &["STATE"]);
            nodes
                + &recovery_point_table(&overview, now)
                + &describe_last_drill(&overview, now)
                + &describe_previous_clusters(&overview)
                + &describe_runbook(runbook.as_ref(), now)
        }
    };
    output::print(&text);
    for problem in &overview.problems {
        output::error(problem);
    }
    for warning in &overview.warnings {
        output::note(warning);
    }
    Ok(exit_code::success_if(overview.ok))
}

/// Runs `kubectl lifeboat list`, which shows the backups of all nodes.
pub(crate) fn list(args: Args) -> anyhow::Result<u8> {
    let overview = runtime()?.block_on(async {
        let client = args.cluster.client().await?;
        read_overview(&client, Timestamp::now()).await
    })?;
    let text = match args.output {
        Format::Json => output::json(&overview.nodes)?,
        Format::Table => {
            let rows = overview.nodes.iter().flat_map(|node| {
                let own = node.backups.iter().map(|backup| (String::new(), backup));
                let others = node.other_etcds.iter().filter_map(|etcd| {
                    let newest = etcd.last_verified.as_ref()?;
                    Some((format!("etcd-{}/", etcd.name), newest))
                });
                let copies = node.volume.iter().flat_map(|volume| &volume.backups);
                let copies = copies.map(|backup| ("volume: ".to_string(), backup));
                own.chain(others).chain(copies).map(|(directory, backup)| {
                    [
                        output::one_line(&node.node),
                        output::one_line(&format!("{directory}{}", backup.name)),
                        output::one_line(&backup.origin),
                        backup.revision.to_string(),
                        size(backup.size_bytes),
                        output::one_line(&backup.verified.join(",")),
                    ]
                })
            });
            output::table(
                ["NODE", "NAME", "ORIGIN", "REVISION", "SIZE", "VERIFIED"],
                rows,
            )
        }
    };
    output::print(&text);
    Ok(exit_code::SUCCESS)
}

pub(crate) async fn read_overview(
    client: &Client,
    now: Timestamp,
) -> anyhow::Result<ClusterOverview> {
    let read = tokio::time::timeout(API_TIMEOUT, overview::read_overview(client, now)).await;
    read.map_err(|_| {
        anyhow!(
            "the API server is not responding. On a control-plane node, run `etcd-lifeboat \
             list` to see the local backups and `etcd-lifeboat space` to check whether etcd is \
             full"
        )
    })?
    .map_err(|error| {
        let problem = cluster_client::api_error_message(&error);
        anyhow!("cannot read the cluster state: {problem}")
    })
}

/// Reports whether the last generated runbook is still up to date.
fn describe_runbook(runbook: Option<&RunbookFreshness>, now: Timestamp) -> String {
    let Some(runbook) = runbook else {
        return String::new();
    };
    let since = if runbook.changes.is_empty() {
        "no control-plane node has changed since then.".into()
    } else {
        format!(
            "it is out of date ({}). Regenerate it with `kubectl lifeboat runbook`.",
            output::one_line(&runbook.changes.join(", "))
        )
    };
    let written = output::one_line(&format_age(&runbook.written_at, now));
    format!("\nThe runbook was generated {written}; {since}\n")
}

fn table(overview: &ClusterOverview, now: Timestamp) -> String {
    // Off-site backups are optional.
    let has_copies = overview.nodes.iter().any(|node| node.offsite.is_some());
    let mut header = vec![
        "NODE", "STATE", "VERIFIED", "REVISION", "SIZE", "KEPT", "WINDOW",
    ];
    header.extend(has_copies.then_some("UPLOADED"));
    header.extend(["NEXT", "PROBLEM"]);
    let rows = overview.nodes.iter().map(|node| {
        let newest = node.last_verified.as_ref();
        let mut row = vec![
            output::one_line(&node.node),
            node.state.to_string(),
            or_dash(newest.map(|newest| format_age(&newest.finished_at, now))),
            or_dash(newest.map(|newest| newest.revision.to_string())),
            or_dash(newest.map(|newest| size(newest.size_bytes))),
            node.kept.to_string(),
            or_dash(node.recovery_window_seconds.map(format_duration)),
        ];
        if has_copies {
            let offsite = node.offsite.as_ref();
            row.push(or_dash(
                offsite.map(|status| format_last_upload(status, now)),
            ));
        }
        row.push(or_dash(format_next_due(node, now)));
        row.push(or_dash(node.problem.as_ref()));
        row
    });
    output::table(header, rows)
}

fn recovery_point_table(overview: &ClusterOverview, now: Timestamp) -> String {
    if overview.recovery_points.is_empty() {
        return String::new();
    }
    let known = |seconds: Option<i64>| seconds.map_or("unknown".into(), format_duration);
    let ago = |time| format_duration(now.duration_since(time).as_secs());
    let rows = overview.recovery_points.iter().map(|point| {
        [
            point.location.replace("offsite", "off-site"),
            known(point.age_seconds),
            format!(
                "{} in the last {}",
                known(point.worst_age_seconds),
                ago(point.worst_since)
            ),
            output::one_line(&format!("{} ago on {}", ago(point.measured_at), point.node)),
        ]
    });
    let header = ["RECOVERY POINT", "AGE", "WORST", "MEASURED"];
    format!("\n{}", output::table(header, rows))
}

fn describe_last_drill(overview: &ClusterOverview, now: Timestamp) -> String {
    let drills = overview
        .nodes
        .iter()
        .filter_map(|node| Some((&node.node, node.drill.as_ref()?.last.as_ref()?)));
    let Some((node, drill)) = drills.max_by_key(|(_, drill)| &drill.finished_at) else {
        return String::new();
    };
    let age = format_age(&drill.finished_at, now);
    format!(
        "\n{}\n",
        output::one_line(&format!("Last drill ({node}, {age}): {}", drill.message))
    )
}

fn describe_previous_clusters(overview: &ClusterOverview) -> String {
    let lines = overview.nodes.iter().flat_map(|node| {
        let previous = node.former_clusters.iter();
        previous.map(|previous| {
            format!(
                "{}: {} is the last backup taken before etcd was reset or restored ({})",
                node.node, previous.newest_backup, previous.description
            )
        })
    });
    lines.map(|line| output::one_line(&line) + "\n").collect()
}

fn format_last_upload(offsite: &OffsiteStatus, now: Timestamp) -> String {
    let last = offsite.last_copied.as_ref();
    last.map_or("never".into(), |last| format_age(&last.copied_at, now))
}

fn size(bytes: i64) -> String {
    output::size(u64::try_from(bytes).unwrap_or_default())
}

fn format_age(time: &str, now: Timestamp) -> String {
    match time.parse::<Timestamp>() {
        Ok(time) => format!(
            "{} ago",
            format_duration(now.duration_since(time).as_secs())
        ),
        Err(_) => time.into(),
    }
}

fn format_next_due(node: &NodeOverview, now: Timestamp) -> Option<String> {
    let due: Timestamp = node.next_due.as_ref()?.parse().ok()?;
    let seconds = due.duration_since(now).as_secs();
    Some(if seconds > 0 {
        format!("in {}", format_duration(seconds))
    } else {
        "now".into()
    })
}
