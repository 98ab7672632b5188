//! `etcd-lifeboat runbook`, also as `kubectl lifeboat runbook`.

use crate::cli::exit_code;
use crate::cli::flags::cluster::ClusterArgs;
use crate::cli::output;
use crate::cli::runtime::runtime;
use crate::document::{html, markdown};
use anyhow::{Context, anyhow, ensure};
use clap::ValueEnum;
use cluster_client::status::runbook::{read_facts, remember};
use jiff::Timestamp;
use std::time::Duration;

const ANSWER_WITHIN: Duration = Duration::from_secs(20);

/// Generate a printable disaster recovery runbook for this cluster
///
/// The runbook lists the cluster's control-plane nodes, the backup locations and the commands for
/// each failure scenario, with the real names filled in. Generate the runbook while the cluster is
/// healthy, and again whenever a control-plane node changes. `status` reports when the runbook is
/// out of date.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat runbook > runbook.md
  etcd-lifeboat runbook --output html > runbook.html")]
pub(crate) struct Args {
    /// Output format
    #[arg(short, long, value_enum, default_value = "markdown")]
    output: Format,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    /// Markdown for a wiki or repository.
    Markdown,
    /// A self-contained HTML page for printing.
    Html,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let now = Timestamp::now();
    runtime()?.block_on(async {
        let (config, client) = args.cluster.config_and_client().await?;
        let reading = tokio::time::timeout(ANSWER_WITHIN, read_facts(&client)).await;
        let facts = reading
            .context(
                "the API server is not responding; run `etcd-lifeboat cluster-restore` on a \
             control-plane node for a diagnosis and next steps",
            )?
            .map_err(|error| {
                anyhow!(
                    "cannot query the cluster: {}",
                    cluster_client::api_error_message(&error)
                )
            })?;
        ensure!(
            !facts.nodes.is_empty(),
            "cannot generate a runbook: no node has the control-plane, master or etcd role \
             label, so etcd appears to run outside this cluster"
        );
        let server = config.cluster_url.to_string();
        let text = markdown(&facts, server.trim_end_matches('/'), now);
        output::print(&match args.output {
            Format::Markdown => text,
            Format::Html => html(&text),
        });
        let remembering = tokio::time::timeout(ANSWER_WITHIN, remember(&client, &facts, now));
        let remembered = remembering
            .await
            .map(|written| written.map_err(|error| error.to_string()))
            .unwrap_or_else(|_| Err("the API server is not responding".into()));
        if let Err(problem) = remembered {
            output::error(&format!(
                "the runbook was generated, but its metadata could not be saved in the cluster: \
                 {problem}. `kubectl lifeboat status` will not be able to detect when the \
                 runbook is out of date"
            ));
        }
        Ok(exit_code::DONE)
    })
}
