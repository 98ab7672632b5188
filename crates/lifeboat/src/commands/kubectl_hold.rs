//! Implements `kubectl lifeboat hold`, which runs `hold` on a node through the API server.

use crate::cli::exit_code::{self, usage_error};
use crate::cli::flags::kubectl_connection::ClusterArgs;
use crate::cli::output;
use crate::cli::process_setup::runtime;
use cluster_client::pods::backup_hold::set_hold;
use cluster_client::pods::exec::BackupOnNode;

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
    let name = backup.as_ref().and_then(|backup| backup.name.as_ref());
    let (Some(backup), Some(name)) = (&backup, name) else {
        return Err(usage_error(format!(
            "{:?} is not a valid backup name: expected NODE/NAME, as shown by `list`",
            args.what
        )));
    };
    let runtime = runtime()?;
    let node = &backup.node;
    runtime.block_on(async {
        let client = args.cluster.client().await?;
        let response = set_hold(&client, backup, name, args.release).await?;
        let etcd = backup.etcd.as_ref();
        let etcd = etcd.map_or_else(String::new, |etcd| format!("{etcd}/"));
        let response = output::one_line(response.trim());
        output::print(&format!("{node}/{etcd}{response}\n"));
        Ok(exit_code::SUCCESS)
    })
}
