//! Implements `etcd-lifeboat manifests`.

use crate::cli::{exit_code, output};
use cluster_client::host_mounts::parse_node_directory;
use operator::install::manifests::{InstallOptions, InstallPlatform, all};
use operator::install::monitoring::parse_docs_url;

/// Print the Kubernetes manifests that install the operator
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat manifests --image registry.example/etcd-lifeboat:0.1.0 --crds
  etcd-lifeboat manifests --image registry.example/etcd-lifeboat:0.1.0 --crds --openshift
  etcd-lifeboat manifests --image registry.example/etcd-lifeboat:0.1.0 --crds \\
      --node-directory /srv/audit")]
pub(crate) struct Args {
    /// Image for the operator and the pods it creates
    #[arg(long, value_name = "IMAGE")]
    image: String,
    /// Include the lifeboat.etcd.io CRDs; use this for all new installations
    #[arg(long)]
    crds: bool,
    /// Generate manifests for OpenShift, including SecurityContextConstraints. Without --crds, the
    /// operator runs in the openshift-etcd namespace, as in earlier etcd-lifeboat releases
    #[arg(long)]
    openshift: bool,
    /// Generate manifests for MicroShift, including SecurityContextConstraints
    #[arg(long, conflicts_with = "openshift")]
    microshift: bool,
    /// Include Prometheus monitoring, alerts and a Grafana dashboard. The operator and backup
    /// servers are scraped over TLS. Requires the Prometheus Operator CRDs
    #[arg(long)]
    monitoring: bool,
    /// Base URL of the manual, used in each alert's runbook_url annotation [default: the relative
    /// path "docs"]
    #[arg(long, value_name = "URL", requires = "monitoring", value_parser = parse_docs_url)]
    docs_url: Option<String>,
    /// Additional host directory to mount (can be repeated). Use this if the API server reads files
    /// outside the directories that are mounted by default
    #[arg(long, value_name = "DIR", value_parser = parse_node_directory)]
    node_directory: Vec<String>,
    /// etcd image that nightly restore drills start in a Job. Use the version that the cluster runs
    /// [default: drills do not start etcd]
    #[arg(long, value_name = "IMAGE", value_parser = operator::install::drill_admission::parse_image)]
    drill_image: Option<String>,
    /// Image pull Secret in the operator's namespace (can be repeated)
    #[arg(long, value_name = "NAME")]
    image_pull_secret: Vec<String>,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let target = match (args.microshift, args.openshift, args.crds) {
        (true, ..) => InstallPlatform::MicroShift,
        (_, true, true) => InstallPlatform::OpenShift,
        (_, true, false) => InstallPlatform::OpenShiftEtcd,
        _ => InstallPlatform::Kubernetes,
    };
    if !args.crds {
        // A YAML comment, so that the output stays valid where both streams are captured together.
        output::note(&format!(
            "# warning: {}\n# {UNINSTALL_NOTE}",
            legacy_warning(target)
        ));
    }
    let install = InstallOptions {
        image: args.image,
        namespace: target.namespace().into(),
        target,
        drill_image: args.drill_image,
        crds: args.crds,
        monitoring: args.monitoring,
        node_directories: args.node_directory,
        image_pull_secrets: args.image_pull_secret,
        docs_url: args.docs_url,
    };
    for object in all(&install) {
        output::print("---\n");
        output::print(&serde_saphyr::to_string(&object)?);
    }
    Ok(exit_code::SUCCESS)
}

/// The manifests are also piped to `kubectl delete`, where `--crds` would be destructive.
const UNINSTALL_NOTE: &str = "If you are uninstalling, do not add --crds: that would also delete \
     the lifeboat.etcd.io CRDs and their custom resources.";

fn legacy_warning(target: InstallPlatform) -> &'static str {
    if target == InstallPlatform::OpenShiftEtcd {
        "if this is a new installation, add --crds. Without it, the operator runs in the \
         openshift-etcd namespace.\n# Existing installations use legacy CRDs, which can block an \
         OpenShift upgrade. To migrate, run `kubectl lifeboat move-resources`."
    } else {
        "if this is a new installation, add --crds to use the lifeboat.etcd.io API group \
         instead of the deprecated config.openshift.io and operator.openshift.io groups.\n\
         # To migrate an existing installation, apply the manifests with --crds, then run \
         `kubectl lifeboat move-resources`."
    }
}
