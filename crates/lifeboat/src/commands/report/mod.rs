//! Implements `kubectl lifeboat report`.

mod document;

use crate::cli::exit_code::{self, usage_error};
use crate::cli::flags::kubectl_connection::ClusterArgs;
use crate::cli::flags::parse_duration;
use crate::cli::output;
use crate::cli::process_setup::runtime;
use crate::commands::status::read_overview;
use cluster_client::pods::logbook::read_logbook;
use document::{AuditReport, LIMITS, NodeReport};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use policy::time_parser::parse_time;
use repository::logbook::audit::{AuditCriteria, NodeAudit};
use repository::logbook::format::utc_date;
use std::time::Duration;

/// Report backups, uploads and restore drills as evidence for an audit
///
/// The report comes from each node's logbook, which covers 13 months. It shows the measured RPO and
/// restore time, and each gap with its reason. Reading the logbooks requires the pods/exec
/// permission. Exits with status 1 if a node's logbook cannot be read.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  kubectl lifeboat report --since 90d
  kubectl lifeboat report --since 2026-10-01 --rpo 30m -o csv")]
pub(crate) struct Args {
    /// First UTC day of the report, such as 90d (90 days ago) or 2026-10-01
    #[arg(long, value_name = "WHEN", default_value = "90d")]
    since: String,
    /// Report a gap whenever a node's newest backup was older than this
    #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = parse_duration)]
    rpo: Duration,
    /// Report a gap whenever a node's newest off-site backup was older than this
    #[arg(long, value_name = "DURATION", default_value = "2h", value_parser = parse_duration)]
    offsite_rpo: Duration,
    /// Output format
    #[arg(short, long, value_enum, default_value = "markdown")]
    output: ReportFormat,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum ReportFormat {
    Markdown,
    Json,
    Csv,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let now = Timestamp::now();
    let since = parse_time(&args.since, &now.to_zoned(TimeZone::UTC))
        .map_err(|error| usage_error(format!("--since {error}")))?;
    if since > now {
        return Err(usage_error("--since must not be in the future"));
    }
    let criteria = AuditCriteria {
        since: utc_date(since),
        until: now,
        backup_rpo_seconds: args.rpo.as_secs().try_into()?,
        offsite_rpo_seconds: args.offsite_rpo.as_secs().try_into()?,
    };
    let nodes = runtime()?.block_on(async {
        let client = args.cluster.client().await?;
        let mut nodes = Vec::new();
        for row in read_overview(&client, now).await?.nodes {
            let (audit, error) = match read_logbook(&client, &row.node).await {
                Ok((logbook, warnings)) => {
                    let mut audit = NodeAudit::new(&logbook, &criteria);
                    audit.caveats.extend(warnings);
                    if audit.days.iter().all(|day| day.uploads == 0) {
                        audit
                            .caveats
                            .push("no off-site upload succeeded in this period".into());
                    }
                    (audit, None)
                }
                Err(error) => (
                    NodeAudit::default(),
                    Some(format!("cannot read the logbook: {error}")),
                ),
            };
            nodes.push(NodeReport {
                node: row.node,
                error,
                audit,
            });
        }
        anyhow::Ok(nodes)
    })?;
    anyhow::ensure!(
        !nodes.is_empty(),
        "no node takes backups; run `kubectl lifeboat status` to find out why"
    );
    let all_logbooks_read = nodes.iter().all(|node| node.error.is_none());
    let report = AuditReport {
        all_logbooks_read,
        criteria,
        nodes,
        limits: LIMITS,
    };
    output::print(&match args.output {
        ReportFormat::Markdown => report.to_markdown(),
        ReportFormat::Json => output::json(&report)?,
        ReportFormat::Csv => report.to_csv(),
    });
    for node in &report.nodes {
        if let Some(error) = &node.error {
            output::error(&format!("{}: {error}", node.node));
        }
    }
    Ok(exit_code::success_if(all_logbooks_read))
}
