//! `kubectl lifeboat hold`: `hold` on a node, through the API server.

use crate::cli::exit_code;
use crate::cli::flags::cluster::ClusterArgs;
use crate::cli::output;
use crate::cli::runtime::runtime;
use anyhow::{Context, bail, ensure};
use cluster_client::pods::exec;
use cluster_client::pods::exec::{ANSWER_WITHIN, BackupOnNode};
use tokio::io::AsyncReadExt;

const MAX_ANSWER_BYTES: u64 = 4096;

/// Protect a node's backup from automatic removal until you release it
///
/// A held backup does not count toward retention limits and is never removed automatically, not
/// even to free disk space.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  kubectl lifeboat hold node-1/2026-11-22_031500
  kubectl lifeboat hold --release node-1/2026-11-22_031500")]
pub(crate) struct Args {
    /// Node and backup name, as shown by `list`. For an additional etcd instance, include its
    /// directory, as in node-1/etcd-events/NAME
    #[arg(value_name = "NODE/NAME")]
    what: String,
    /// Release the hold, so that retention applies to the backup again
    #[arg(long)]
    release: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let backup = BackupOnNode::parse(&args.what);
    let Some((backup, name)) = backup.and_then(|backup| {
        let name = backup.name.clone()?;
        Some((backup, name))
    }) else {
        output::error(&format!(
            "{:?} is not a valid backup name: expected NODE/NAME, as shown by `list`",
            args.what
        ));
        return Ok(exit_code::USAGE);
    };
    let runtime = runtime()?;
    let mut command = vec!["hold"];
    if args.release {
        command.push("--release");
    }
    command.push(&name);
    let node = &backup.node;
    runtime.block_on(async {
        let client = args.cluster.client().await?;
        let pod = exec::find(&client, node).await?;
        let mut process = exec::start(&client, &pod, &backup.directory(), &command).await?;
        let ending = exec::ending(&mut process);
        let status = tokio::time::timeout(ANSWER_WITHIN, ending)
            .await
            .context("the node is not responding")?;
        ensure!(
            status.is_some(),
            "lost the connection to the API server: run `list` to check whether the backup is held"
        );
        if let Some(complaint) = exec::complaint(&mut process, status, ANSWER_WITHIN).await {
            bail!("{node}: {complaint}");
        }
        let mut answer = String::new();
        if let Some(out) = process.stdout() {
            let reading = out.take(MAX_ANSWER_BYTES).read_to_string(&mut answer).await;
            reading.context("cannot read the node's response")?;
        }
        let etcd = backup.etcd.as_ref();
        let etcd = etcd.map_or_else(String::new, |etcd| format!("{etcd}/"));
        let answer = output::one_line(answer.trim());
        output::print(&format!("{node}/{etcd}{answer}\n"));
        Ok(exit_code::DONE)
    })
}
