//! Implements `etcd-lifeboat runbook` and `kubectl lifeboat runbook`.

use crate::cli::flags::kubectl_connection::ClusterArgs;
use crate::cli::process_setup::runtime;
use crate::cli::{exit_code, output};
use anyhow::{Context, anyhow, ensure};
use clap::ValueEnum;
use cluster_client::status::runbook::{read_runbook_inputs, record_generated};
use jiff::Timestamp;
use recovery::runbook::{render_html, render_markdown};
use std::time::Duration;

const API_TIMEOUT: Duration = Duration::from_secs(20);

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
        let reading = tokio::time::timeout(API_TIMEOUT, read_runbook_inputs(&client)).await;
        let inputs = reading
            .ok()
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
            !inputs.nodes.is_empty(),
            "cannot generate a runbook: no node has the control-plane, master or etcd role \
             label, so etcd appears to run outside this cluster"
        );
        let server = config.cluster_url.to_string();
        let text = render_markdown(&inputs, server.trim_end_matches('/'), now);
        output::print(&match args.output {
            Format::Markdown => text,
            Format::Html => render_html(&text),
        });
        let recording = tokio::time::timeout(API_TIMEOUT, record_generated(&client, &inputs, now));
        let recorded = match recording.await {
            Ok(written) => written.map_err(|error| error.to_string()),
            Err(_) => Err("the API server is not responding".into()),
        };
        if let Err(problem) = recorded {
            output::error(&format!(
                "the runbook was generated, but its metadata could not be saved in the cluster: \
                 {problem}. `kubectl lifeboat status` will not be able to detect when the \
                 runbook is out of date"
            ));
        }
        Ok(exit_code::SUCCESS)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Cli;
    use clap::Parser;
    use cluster_client::status::runbook::{RunbookInputs, RunbookNode};
    use platform::Platform;

    fn facts(platform: Platform) -> RunbookInputs {
        let node = |number| RunbookNode {
            name: format!("node{number}"),
            address: format!("10.0.0.{number}"),
            version: "v1.34.2".into(),
            ..RunbookNode::default()
        };
        RunbookInputs {
            platform,
            namespace: "etcd-lifeboat".into(),
            nodes: (1..=3).map(node).collect(),
            volumes: Vec::new(),
            destinations: vec!["s3://backups/etcd".into()],
            image: Some("registry.example/etcd-lifeboat:0.1.0".into()),
        }
    }

    /// Extracts the argv of an `etcd-lifeboat` command from a shell line.
    fn extract_argv(line: &str) -> Option<Vec<&str>> {
        let (before, own) = line.split_once("etcd-lifeboat ")?;
        if !before.chars().all(|c| c == ' ') && !before.ends_with('(') {
            return None;
        }
        let own = own.split(['|', ')', '#', '&']).next()?;
        Some(
            std::iter::once("etcd-lifeboat")
                .chain(own.split_whitespace())
                .collect(),
        )
    }

    #[test]
    fn runbook_commands_parse() {
        let now = "2026-12-20T20:00:00Z".parse().unwrap();
        for platform in [
            Platform::Kubeadm,
            Platform::Kubespray,
            Platform::MicroShift,
            Platform::K3s,
            Platform::Rke2,
            Platform::OpenShift,
            Platform::Kops,
            Platform::Talos,
        ] {
            let text = render_markdown(&facts(platform), "https://10.0.0.9:6443", now);
            let blocks = text.split("```").skip(1).step_by(2);
            let lines: Vec<_> = blocks.flat_map(str::lines).collect();
            let own: Vec<_> = lines.iter().filter_map(|line| extract_argv(line)).collect();
            assert!(!own.is_empty(), "{text}");
            for words in own {
                if let Err(error) = Cli::try_parse_from(&words) {
                    panic!("{platform:?}: {words:?}: {error}");
                }
            }
        }
    }
}
