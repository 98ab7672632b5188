//! `etcd-lifeboat runbook`, also as `kubectl lifeboat runbook`.

use crate::cli::exit_code;
use crate::cli::flags::cluster::ClusterArgs;
use crate::cli::output;
use crate::cli::runtime::runtime;
use crate::document::{html, markdown};
use anyhow::{Context, anyhow, ensure};
use clap::ValueEnum;
use jiff::Timestamp;
use operator::status::runbook::{read_facts, remember};
use std::time::Duration;

const ANSWER_WITHIN: Duration = Duration::from_secs(20);

/// Write what to do when etcd of this cluster is lost, to print and hang on the wall
///
/// The document has the nodes of the cluster, where its backups are, and the commands for each case, with the real names in them. Write it
/// while the cluster works, and again when a control-plane node changes: `status` reports that.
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
    /// Text for a wiki or a repository.
    Markdown,
    /// One page to print.
    Html,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let now = Timestamp::now();
    runtime()?.block_on(async {
        let (config, client) = args.cluster.config_and_client().await?;
        let reading = tokio::time::timeout(ANSWER_WITHIN, read_facts(&client)).await;
        let facts = reading
            .context("the API server does not answer; on a control-plane node, `etcd-lifeboat cluster-restore` says what to do")?
            .map_err(|error| anyhow!("cannot read the cluster: {}", operator::api_error_message(&error)))?;
        ensure!(
            !facts.nodes.is_empty(),
            "no node has the role label control-plane, master or etcd, so there is nothing to write: etcd runs elsewhere"
        );
        let server = config.cluster_url.to_string();
        let text = markdown(&facts, server.trim_end_matches('/'), now);
        output::print(&match args.output {
            Format::Markdown => text,
            Format::Html => html(&text),
        });
        let remembering = tokio::time::timeout(ANSWER_WITHIN, remember(&client, &facts, now));
        let remembered = remembering.await.unwrap_or_else(|_| Err("the API server does not answer".into()));
        if let Err(problem) = remembered {
            output::error(&format!(
                "the runbook is complete, but `status` cannot report when it is out of date: {problem}"
            ));
        }
        Ok(exit_code::DONE)
    })
}
