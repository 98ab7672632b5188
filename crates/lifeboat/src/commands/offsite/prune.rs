//! `etcd-lifeboat offsite prune`.

use super::place::{PlaceArgs, Which};
use crate::cli::exit_code;
use crate::cli::output;
use offsite::fetch::{Copy, copies};
use offsite::prune::prune;
use shell_command::ShellCommand;
use std::collections::BTreeSet;

/// Remove copies whose time has ended
///
/// Nodes never remove a copy. So run this elsewhere, with credentials that can delete. If a node makes no new copies, its newest ones stay; to remove
/// them too, name it with --forget.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat offsite prune s3://backups/etcd --dry-run
  etcd-lifeboat offsite prune s3://backups/etcd
  etcd-lifeboat offsite prune s3://backups/etcd --forget --node node-9")]
pub(super) struct Args {
    #[command(flatten)]
    place: PlaceArgs,
    #[command(flatten)]
    which: Which,
    /// Remove all expired copies, also the last ones of a node
    #[arg(long)]
    forget: bool,
    /// Only show what would be removed
    #[arg(long)]
    dry_run: bool,
}

/// The IDs of the clusters that copies are of, as people name them.
fn clusters_of(copies: &[Copy]) -> Vec<String> {
    let ids = copies.iter().map(|copy| copy.key.holder.cluster);
    let ids: BTreeSet<_> = ids.collect();
    ids.into_iter().map(|id| format!("{id:x}")).collect()
}

pub(super) fn run(args: Args) -> anyhow::Result<u8> {
    if args.forget && args.which.node.is_none() && args.which.cluster.is_none() {
        output::error("--forget needs --node or --cluster: it removes the last copies of a node");
        return Ok(exit_code::USAGE);
    }
    let store = args.place.open()?;
    if args.forget && args.which.cluster.is_none() {
        let clusters = clusters_of(&copies(&*store, &args.which.whose())?);
        if clusters.len() > 1 {
            output::error(&format!(
                "several clusters have a node of this name here: {}. Choose one with --cluster, so that the last copies of the others stay",
                clusters.join(", ")
            ));
            return Ok(exit_code::USAGE);
        }
    }
    let pruned = prune(&*store, &args.which.whose(), args.forget, args.dry_run)?;
    let verb = if args.dry_run {
        "would remove"
    } else {
        "removed"
    };
    output::print(&format!(
        "{verb} {} objects with {}, {} stay\n",
        pruned.removed,
        output::bytes(pruned.removed_bytes),
        pruned.kept
    ));
    if pruned.keeps_versions {
        output::note(
            "the bucket keeps them as older versions. Their space is free when a rule has removed these: NoncurrentVersionExpiration, as `etcd-lifeboat offsite lifecycle` prints it",
        );
    }
    if pruned.removed + pruned.kept + pruned.refused == 0 {
        output::note(&format!(
            "warning: there is no such copy: `{}` shows all nodes and clusters",
            ShellCommand::new("etcd-lifeboat offsite list").arg(store.name())
        ));
    }
    if pruned.refused == 0 {
        return Ok(exit_code::DONE);
    }
    for refusal in &pruned.refusals {
        output::error(&refusal.to_string());
    }
    output::error(&format!(
        "{} expired objects stay, for the reasons above: a policy or a lock may protect them for a while, or the store has failed. The next run tries again",
        pruned.refused
    ));
    Ok(exit_code::FAILED)
}
