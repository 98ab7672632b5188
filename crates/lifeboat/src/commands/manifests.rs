//! `etcd-lifeboat manifests`.

use crate::cli::exit_code;
use crate::cli::output;
use operator::cluster::node_layout::node_directory;
use operator::install::manifests::{InstallOptions, Target, all};

/// Print the manifests of the operator, for `kubectl apply -f -`
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat manifests --image registry.example/etcd-lifeboat:0.1.0 --crds
  etcd-lifeboat manifests --image registry.example/etcd-lifeboat:0.1.0 --crds --openshift
  etcd-lifeboat manifests --image registry.example/etcd-lifeboat:0.1.0 --crds \\
      --node-directory /srv/audit")]
pub(crate) struct Args {
    /// Image of the operator and of the pods that it creates
    #[arg(long, value_name = "IMAGE")]
    image: String,
    /// Begin with the CRDs, so that your own Backups can follow at once; for every new installation
    #[arg(long)]
    crds: bool,
    /// For OpenShift: add SecurityContextConstraints; without --crds, use the namespace openshift-etcd, as earlier versions did
    #[arg(long)]
    openshift: bool,
    /// For MicroShift: add SecurityContextConstraints
    #[arg(long, conflicts_with = "openshift")]
    microshift: bool,
    /// Let Prometheus read the metrics of all backup servers and of the operator, with TLS; add alerts and a dashboard. The cluster needs the
    /// CRDs of the Prometheus operator
    #[arg(long)]
    monitoring: bool,
    /// Directory of the nodes with files that the API server reads, outside of those that pods see; repeat it for more
    #[arg(long, value_name = "DIR", value_parser = node_directory)]
    node_directory: Vec<String>,
    /// Secret in the operator's namespace with which nodes pull the image; repeat it for more
    #[arg(long, value_name = "NAME")]
    image_pull_secret: Vec<String>,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let target = match (args.microshift, args.openshift, args.crds) {
        (true, ..) => Target::MicroShift,
        (_, true, true) => Target::OpenShift,
        (_, true, false) => Target::OpenShiftEtcd,
        _ => Target::Kubernetes,
    };
    if !args.crds {
        // A YAML comment, so that the output stays valid where both streams are captured together.
        output::note(&format!("# warning: {}", legacy_warning(target)));
    }
    let install = InstallOptions {
        image: args.image,
        namespace: target.namespace().into(),
        target,
        crds: args.crds,
        monitoring: args.monitoring,
        node_directories: args.node_directory,
        image_pull_secrets: args.image_pull_secret,
    };
    for object in all(&install) {
        output::print("---\n");
        output::print(&serde_saphyr::to_string(&object)?);
    }
    Ok(exit_code::DONE)
}

fn legacy_warning(target: Target) -> &'static str {
    if target == Target::OpenShiftEtcd {
        "without --crds, the operator runs in OpenShift's namespace openshift-etcd, and an existing installation keeps CRDs that can block an OpenShift upgrade; use --crds for a new installation, and run `kubectl lifeboat move-resources` for an existing one"
    } else {
        "without --crds, a new installation uses the deprecated API groups config.openshift.io and operator.openshift.io; add --crds, and run `kubectl lifeboat move-resources` for an existing installation"
    }
}
