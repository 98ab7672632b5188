//! Implements `kubectl lifeboat move-resources`.

use crate::cli::flags::kubectl_connection::ClusterArgs;
use crate::cli::process_setup::runtime;
use crate::cli::prompt::{Confirmation, report_step};
use crate::cli::{exit_code, output};
use cluster_api::api_group::ApiGroup;
use operator::install::api_group_migration::ApiGroupMigration;

/// Move all Backups and EtcdBackups to or from the lifeboat.etcd.io API group
///
/// Earlier versions of the operator created these resources in OpenShift's API groups. The old CRDs
/// can block an OpenShift upgrade, and can cause other software to misidentify the cluster as
/// OpenShift. An old CRD is deleted only if etcd-lifeboat created it, no other field manager owns
/// its spec, and all its objects have been copied.
///
/// Backups continue during the move. If the move is interrupted, rerun the command. You need
/// cluster-admin permissions.
///
/// Manifests that you apply afterward, for example with Argo CD, must use the new apiVersion,
/// lifeboat.etcd.io/v1alpha1.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  kubectl lifeboat move-resources --dry-run
  kubectl lifeboat move-resources
  kubectl lifeboat move-resources --back")]
pub(crate) struct Args {
    /// Move the resources back to config.openshift.io and operator.openshift.io
    #[arg(long)]
    back: bool,
    /// Show what would be moved without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let (to, groups) = if args.back {
        (
            ApiGroup::OpenShift,
            "config.openshift.io and operator.openshift.io",
        )
    } else {
        (ApiGroup::Lifeboat, "lifeboat.etcd.io")
    };
    let runtime = runtime()?;
    runtime.block_on(async {
        let client = args.cluster.client().await?;
        let mut prepared = ApiGroupMigration::prepare(client, to).await?;
        for note in &prepared.notes {
            output::note(note);
        }
        if prepared.is_done {
            output::print(&format!("all Backups and EtcdBackups are in {groups}\n"));
            return Ok(exit_code::SUCCESS);
        }
        for object in &prepared.objects {
            output::print(&format!("{}\n", output::one_line(object)));
        }
        for crd in &prepared.deleted_crds {
            output::note(&format!(
                "CRD {crd} will be deleted once its objects have been copied"
            ));
        }
        if args.dry_run {
            return Ok(exit_code::SUCCESS);
        }
        let confirmation = Confirmation { is_given: args.yes };
        confirmation.confirm_word(
            "the confirmation word",
            "move",
            &format!(
                "The objects listed above will be moved to {groups}. Backups continue during the \
                 move. Afterward, update the apiVersion in any manifests for these objects."
            ),
        )?;
        prepared.run(&report_step).await?;
        output::print(&format!("all Backups and EtcdBackups are in {groups}\n"));
        Ok(exit_code::SUCCESS)
    })
}
