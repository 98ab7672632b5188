//! The flags of `put-back`.

use crate::commands::objects::from_nodes::NodesArgs;
use crate::commands::objects::which::{BEFORE_DELETION, WhichArgs};
use std::path::PathBuf;

/// Bring deleted objects back, or give them their old content
///
/// Shows a plan first, and changes nothing without --yes. A namespace comes back with all that was in it. The objects are read from the backup servers of the
/// control-plane nodes, and written with your own rights.
///
/// A volume comes back only if its disk still exists. A workload whose volume would be empty does not start by itself: the plan says how to start it.
/// A custom resource whose operator would start a database on an empty volume stays out until its data is back.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "\
Examples:
  kubectl lifeboat put-back namespace/shop
  kubectl lifeboat put-back namespace/shop --yes
  kubectl lifeboat put-back configmap/web -n shop --at \"yesterday 22:00\" --overwrite --yes
  kubectl lifeboat put-back namespace/shop -o yaml
  kubectl lifeboat put-back --undo

Exit codes: 0 planned or done, 1 failed, or some objects did not come back, 2 wrong usage.",
    mut_arg("what", |what| what.required(false).required_unless_present("undo"))
)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) which: WhichArgs,
    /// The moment from which the objects come: 1h (ago), "yesterday 22:00", 2026-12-20T22:00:00Z [default: before they were deleted]
    #[arg(long, value_name = "WHEN", default_value = BEFORE_DELETION, hide_default_value = true)]
    pub(super) at: String,
    /// Restore the objects as they were at this etcd revision
    #[arg(long, value_name = "REVISION", conflicts_with = "at", value_parser = clap::value_parser!(i64).range(1..))]
    pub(super) at_revision: Option<i64>,
    /// Show the plan and change nothing. This is the default without --yes
    #[arg(long = "dry-run", conflicts_with = "yes")]
    _dry_run: bool,
    /// Do what the plan says
    #[arg(long)]
    pub(super) yes: bool,
    /// Also give objects that exist their old content: what people and their tools have set. With `all`, also what controllers have written
    #[arg(long, value_name = "WHAT", num_args = 0..=1, require_equals = true, default_missing_value = "changes")]
    pub(super) overwrite: Option<Overwrite>,
    /// Kind or group of objects that come back although they do their work again, or get machines or cloud resources, or have lost their data
    #[arg(long, value_name = "KIND")]
    pub(super) include: Vec<String>,
    /// Also give custom resources their old status. Some operators keep there what they know
    #[arg(long)]
    pub(super) with_status: bool,
    /// Print the objects for your Git repository, and change nothing. Secrets are left out
    #[arg(short, long, value_name = "FORMAT", conflicts_with = "yes")]
    pub(super) output: Option<Manifests>,
    /// Undo the last run on this machine, by its receipt: delete what it has made, and change back what it has changed. Volumes, namespaces and custom resources stay
    #[arg(
        long, value_name = "RECEIPT", num_args = 0..=1, require_equals = true,
        conflicts_with_all = ["what", "namespace", "all_namespaces", "selector", "at", "at_revision", "overwrite", "include", "with_status", "output"]
    )]
    pub(super) undo: Option<Option<PathBuf>>,
    #[command(flatten)]
    pub(super) nodes: NodesArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Manifests {
    Yaml,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Overwrite {
    /// What people and deployment tools have set.
    Changes,
    /// Whole objects.
    All,
}
