//! Implements `etcd-lifeboat offsite prune`.

use super::destination_args::{DestinationArgs, FilterArgs};
use crate::cli::exit_code::{self, usage_error};
use crate::cli::output;
use offsite::catalog::filter::OffsiteFilter;
use offsite::prune::prune;
use offsite::select::load_catalog::load_catalog;
use text::escape::counted;
use text::shell::ShellCommand;

/// Delete expired off-site backups
///
/// Nodes never delete off-site backups, so run this command on another machine, using credentials
/// with delete permission. If a node stops uploading, all of its backups are retained even
/// after they expire. Use --forget with --node, --cluster or --lineage to delete those too.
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
    let filter = args.filter.to_filter();
    if args.forget && filter == OffsiteFilter::default() {
        return Err(usage_error(
            "--forget requires --node, --cluster or --lineage, because it can delete a node's \
             last remaining backups",
        ));
    }
    let store = args.dest.open()?;
    if args.forget {
        let catalog = load_catalog(&*store, &filter, None)?.catalog;
        let choices = catalog.forget_conflicts(&filter).into_iter().map(|entry| {
            let last = entry.node.last();
            let command = ShellCommand::new("etcd-lifeboat offsite prune")
                .arg(store.name())
                .options(
                    "--credentials",
                    args.dest.credentials.iter().map(|dir| dir.display()),
                )
                .flag_if(args.dry_run, "--dry-run")
                .flag("--forget")
                .option("--lineage", last.key.lineage.id);
            let (number, cluster) = (entry.history.number, last.key.lineage.cluster);
            format!(
                "  {} (history {number}, cluster {cluster:x}), last backup {}\n    {command}",
                last.node(),
                last.backup
            )
        });
        let choices: Vec<_> = choices.collect();
        if !choices.is_empty() {
            return Err(usage_error(format!(
                "--forget matches more than one cluster or cluster history, so nothing was \
                 deleted. Run the command for the backups that you no longer need:\n{}",
                choices.join("\n")
            )));
        }
    }
    let pruned = prune(&*store, &filter, args.forget, args.dry_run)?;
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
    if args.forget && pruned.kept > pruned.refused {
        output::note("--forget deletes only expired backups; run it again after the others expire");
    }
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
