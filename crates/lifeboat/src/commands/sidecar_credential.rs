//! Implements `etcd-lifeboat sidecar-credential`.

use crate::cli::async_runtime::runtime;
use crate::cli::flags::kubectl_connection::ClusterArgs;
use crate::cli::{exit_code, output};
use cluster_client::object_names::default_namespace;
use repository::directory::DEFAULT_ROOT;
use server::SidecarApiCredential;
use std::path::PathBuf;

/// Create the credential for the backup server sidecar on this node
///
/// Static pods cannot use a service account, so this command uses your credentials to request a
/// token for the etcd-lifeboat-sidecar service account. The token is bound to this node and stored
/// next to the backups. The backup server renews the token daily. If the node is down for 30 days,
/// the token expires and you must rerun this command.
///
/// You need permission to get Nodes, and to create serviceaccounts/token in the operator's
/// namespace.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat sidecar-credential --node-name node-1 --kubeconfig /etc/kubernetes/admin.conf")]
pub(crate) struct Args {
    /// Name of this node, as shown by `kubectl get nodes`
    #[arg(long, value_name = "NAME")]
    node_name: String,
    /// Backup directory
    #[arg(long = "backup-dir", alias = "backup-path", value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: PathBuf,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let runtime = runtime()?;
    let credential = runtime.block_on(async {
        let (config, client) = args.cluster.config_and_client().await?;
        let namespace = default_namespace(false);
        anyhow::Ok(
            SidecarApiCredential::create(&config, &client, namespace, &args.node_name).await?,
        )
    })?;
    // The backup server connects directly, even if this command used a proxy.
    if let Err(problem) = runtime.block_on(credential.check_connection()) {
        output::note(&format!(
            "warning: cannot connect to the API server directly: {problem}. The backup \
             server does not use a proxy, so it may be unable to connect"
        ));
    }
    let path = credential.install(&args.backup_path)?;
    output::print(&format!(
        "saved a token for node {} to {} (valid until {}); the backup server will renew it \
         automatically\n",
        args.node_name,
        path.display(),
        credential.expires_at()
    ));
    Ok(exit_code::SUCCESS)
}
