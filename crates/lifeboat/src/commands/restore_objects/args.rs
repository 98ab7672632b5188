//! Defines the flags of `kubectl lifeboat restore`.

use crate::commands::objects::kubectl_plugin::NodeSelectionArgs;
use crate::commands::objects::selector_args::ObjectSelectorArgs;
use queries::BEFORE_DELETION;
use std::path::PathBuf;

/// Restore deleted objects, or revert objects to an earlier state
///
/// Shows a plan and makes no changes without --yes. Restoring a namespace also restores its
/// contents. Objects are read from the backup servers on the control-plane nodes and written with
/// your own permissions.
///
/// Volume data can be recovered only if the underlying disk still exists. Workloads with missing
/// data are restored but not started; the plan shows how to start them. Operator-managed databases
/// are skipped until their data is restored, so that they are not reinitialized on empty volumes.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "\
Examples:
  kubectl lifeboat restore namespace/shop
  kubectl lifeboat restore namespace/shop --yes
  kubectl lifeboat restore configmap/web -n shop --at \"yesterday 22:00\" --overwrite --yes
  kubectl lifeboat restore namespace/shop -o yaml
  kubectl lifeboat restore --undo

Exit codes: 0 success, 1 failure or some objects not restored, 2 usage error.",
    mut_arg("what", |what| what.required(false).required_unless_present("undo"))
)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) objects: ObjectSelectorArgs,
    /// Point in time to restore to. Accepts values such as 1h (one hour ago), "yesterday 22:00" or
    /// 2026-12-20T22:00:00Z [default: just before the deletion]
    #[arg(long, value_name = "WHEN", default_value = BEFORE_DELETION, hide_default_value = true)]
    pub(super) at: String,
    /// Restore the objects as they were at this etcd revision. For a point before etcd was reset
    /// or restored, use --at instead
    #[arg(long, value_name = "REVISION", conflicts_with = "at", value_parser = clap::value_parser!(i64).range(1..))]
    pub(super) at_revision: Option<i64>,
    /// Show the plan without making changes (the default without --yes)
    #[arg(long = "dry-run", conflicts_with = "yes")]
    _dry_run: bool,
    /// Apply the plan
    #[arg(long)]
    pub(super) yes: bool,
    /// Also revert objects that still exist. --overwrite reverts only fields set by users and
    /// deployment tools; --overwrite=all also reverts fields written by controllers
    #[arg(long, value_name = "WHAT", num_args = 0..=1, require_equals = true, default_missing_value = "changes")]
    pub(super) overwrite: Option<OverwriteMode>,
    /// Also restore this kind or API group. Some kinds are skipped by default because restoring
    /// them could rerun workloads, provision machines or cloud resources, or start applications
    /// without their data
    #[arg(long, value_name = "KIND")]
    pub(super) include: Vec<String>,
    /// Also restore the status of custom resources, which some operators use to store state
    #[arg(long)]
    pub(super) with_status: bool,
    /// Print the objects as manifests instead of restoring them. The output is suitable for a Git
    /// repository. Secrets are omitted
    #[arg(short, long, value_name = "FORMAT", conflicts_with = "yes")]
    pub(super) output: Option<ManifestFormat>,
    /// Undo the most recent restore performed from this machine. Deletes the objects that the
    /// restore created and reverts those it modified. Volumes, namespaces and custom resources are
    /// never deleted. To undo a different restore, specify its undo file
    #[arg(
        long, value_name = "FILE", num_args = 0..=1, require_equals = true,
        conflicts_with_all = ["what", "namespace", "all_namespaces", "selector", "at", "at_revision", "overwrite", "include", "with_status", "output"]
    )]
    pub(super) undo: Option<Option<PathBuf>>,
    #[command(flatten)]
    pub(super) nodes: NodeSelectionArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum ManifestFormat {
    Yaml,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum OverwriteMode {
    /// Fields set by users and deployment tools
    Changes,
    /// Entire objects
    All,
}
