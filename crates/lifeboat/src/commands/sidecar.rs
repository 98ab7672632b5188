//! Implements `etcd-lifeboat sidecar`.

use crate::cli::exit_code::{self, usage_error};
use crate::cli::output;
use anyhow::Context;
use disk::regular_file::read_small;
use operator::install::etcd_sidecar::{kubeadm_patch, with_sidecar};
use serde_json::Value;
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
