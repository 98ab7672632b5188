//! Implements `etcd-lifeboat offsite prune`.

use super::destination_args::{DestinationArgs, FilterArgs};
use crate::cli::exit_code::{self, usage_error};
use crate::cli::output;
use offsite::catalog::backups::list_backups;
use offsite::prune::prune;
use std::collections::BTreeSet;
use text::escape::counted;
use text::shell::ShellCommand;

/// Delete expired off-site backups
///
/// Nodes never delete off-site backups, so run this command on another machine, using credentials
/// with delete permission. If a node stops uploading, its most recent backups are retained even
/// after they expire. Use --forget with --node or --cluster to delete those too.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat offsite prune s3://backups/etcd --dry-run
  etcd-lifeboat offsite prune s3://backups/etcd
  etcd-lifeboat offsite prune s3://backups/etcd --forget --node node-9")]
pub(super) struct Args {
    #[command(flatten)]
    dest: DestinationArgs,
    #[command(flatten)]
    filter: FilterArgs,
    /// Delete all expired backups, even if they are the node's most recent
    #[arg(long)]
    forget: bool,
    /// Show what would be deleted without deleting anything
    #[arg(long)]
    dry_run: bool,
}

pub(super) fn run(args: Args) -> anyhow::Result<u8> {
    if args.forget && args.filter.node.is_none() && args.filter.cluster.is_none() {
        return Err(usage_error(
            "--forget requires --node or --cluster, because it can delete a node's last \
             remaining backups",
        ));
    }
    let store = args.dest.open()?;
    if args.forget && args.filter.cluster.is_none() {
        let copies = list_backups(&*store, &args.filter.to_filter())?;
        let ids: BTreeSet<_> = copies.iter().map(|copy| copy.key.lineage.cluster).collect();
        let clusters: Vec<_> = ids.iter().map(|id| format!("{id:x}")).collect();
        if clusters.len() > 1 {
            return Err(usage_error(format!(
                "more than one cluster at this destination has a node with this name: {}. \
                 Select one with --cluster to avoid deleting another cluster's backups",
                clusters.join(", ")
            )));
        }
    }
    let pruned = prune(&*store, &args.filter.to_filter(), args.forget, args.dry_run)?;
    let verb = if args.dry_run {
        "would delete"
    } else {
        "deleted"
    };
    output::print(&format!(
        "{verb} {} ({}), {} retained\n",
        counted(pruned.removed, "object"),
        output::size(pruned.removed_bytes),
        pruned.kept
    ));
    if pruned.keeps_versions {
        output::note(
            "the bucket is versioned, so deleted objects continue to use space until a \
             NoncurrentVersionExpiration rule removes them (see `etcd-lifeboat offsite \
             lifecycle`)",
        );
    }
    if pruned.removed + pruned.kept + pruned.refused == 0 {
        output::note(&format!(
            "warning: no matching backups found; run `{}` to see all nodes and clusters",
            ShellCommand::new("etcd-lifeboat offsite list").arg(store.name())
        ));
    }
    if pruned.refused == 0 {
        return Ok(exit_code::SUCCESS);
    }
    for refusal in &pruned.refusals {
        output::error(&refusal.to_string());
    }
    output::error(&format!(
        "could not delete {} (see the errors above). A bucket policy or object lock may be \
         preventing deletion, or the destination may be unavailable. The next run will retry",
        counted(pruned.refused, "expired object")
    ));
    Ok(exit_code::FAILURE)
}
