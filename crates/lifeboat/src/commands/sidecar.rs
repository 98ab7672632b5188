//! Implements `etcd-lifeboat sidecar` and `sidecar-credential`.

use crate::cli::exit_code::{self, usage_error};
use crate::cli::flags::kubectl_connection::ClusterArgs;
use crate::cli::output;
use crate::cli::process_setup::runtime;
use anyhow::Context;
use cluster_client::object_names::default_namespace;
use disk::regular_file::read_small;
use operator::install::etcd_sidecar::{kubeadm_patch, with_sidecar};
use repository::directory::DEFAULT_ROOT;
use serde_json::Value;
use server::SidecarKubeCredential;
use std::path::PathBuf;

/// Manifests are a few KiB.
const MAX_MANIFEST_BYTES: u64 = 1 << 20;

/// Print etcd's static pod manifest with a backup server sidecar added
///
/// The sidecar takes no backups until Backup/default exists. Changes to that resource take effect
/// without restarting etcd. The image must already be present on the node. Run `sidecar-credential`
/// on the node first.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat sidecar --image registry.example/etcd-lifeboat:0.1.0 \\
      --manifest /etc/kubernetes/manifests/etcd.yaml
  etcd-lifeboat sidecar --image registry.example/etcd-lifeboat:0.1.0 --kubeadm-patch")]
pub(crate) struct Args {
    /// Container image for the backup server; must already be on the node (imagePullPolicy: Never)
    #[arg(long, value_name = "IMAGE")]
    image: String,
    /// Path to etcd's static pod manifest
    #[arg(long, value_name = "FILE", required_unless_present = "kubeadm_patch")]
    manifest: Option<PathBuf>,
    /// Print a kubeadm patch instead. Save it as etcd+json.yaml in the directory passed to `kubeadm
    /// --patches`, so that kubeadm adds the sidecar on every upgrade
    #[arg(long, conflicts_with = "manifest")]
    kubeadm_patch: bool,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    if args.image.is_empty() || args.image.contains(char::is_whitespace) {
        return Err(usage_error(format!(
            "--image {:?} is not a valid image reference: use a name such as \
             registry.example/etcd-lifeboat:0.1.0",
            args.image
        )));
    }
    let printed = match args.manifest {
        None => kubeadm_patch(&args.image),
        Some(path) => {
            let bytes = read_small(&path, MAX_MANIFEST_BYTES)
                .with_context(|| format!("cannot read {}", path.display()))?;
            let text = String::from_utf8(bytes)
                .with_context(|| format!("{} is not valid UTF-8", path.display()))?;
            let manifest: Value = serde_saphyr::from_str(&text)
                .with_context(|| format!("{} is not valid YAML", path.display()))?;
            with_sidecar(manifest, &args.image).with_context(|| path.display().to_string())?
        }
    };
    output::print(&serde_saphyr::to_string(&printed)?);
    Ok(exit_code::SUCCESS)
}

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
pub(crate) struct CredentialArgs {
    /// Name of this node, as shown by `kubectl get nodes`
    #[arg(long, value_name = "NAME")]
    node_name: String,
    /// Backup directory
    #[arg(long = "backup-dir", alias = "backup-path", value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: PathBuf,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(crate) fn create_credential(args: CredentialArgs) -> anyhow::Result<u8> {
    let runtime = runtime()?;
    let credential = runtime.block_on(async {
        let (config, client) = args.cluster.config_and_client().await?;
        let namespace = default_namespace(false);
        anyhow::Ok(
            SidecarKubeCredential::create(&config, &client, namespace, &args.node_name).await?,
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
