//! `etcd-lifeboat offsite lifecycle`.

use crate::cli::exit_code;
use crate::cli::output;
use offsite::format::Keep;
use offsite::lifecycle::lifecycle;
use offsite::store::StoreUrl;

/// Print rules with which an object store removes old copies itself, in the place of `prune`
///
/// The store removes the last copies of a lost cluster, too. `prune` keeps them.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat offsite lifecycle s3://backups/etcd > lifecycle.json")]
pub(super) struct Args {
    /// Where the copies are: s3://BUCKET/PREFIX, az://CONTAINER/PREFIX or gs://BUCKET/PREFIX
    #[arg(value_name = "URL")]
    place: StoreUrl,
    /// How long copies stay, as the nodes have it
    #[arg(long, value_name = "KEEP", default_value_t)]
    keep: Keep,
}

pub(super) fn run(args: Args) -> anyhow::Result<u8> {
    let Some(lifecycle) = lifecycle(&args.place, args.keep) else {
        output::error("a directory has no such rules: run `etcd-lifeboat offsite prune` each day");
        return Ok(exit_code::USAGE);
    };
    output::print(&format!("{:#}\n", lifecycle.rules));
    output::note(&format!(
        "If you have made --keep shorter, do not use these rules yet: they would remove old objects that copies still need. Wait for the highest number of days in them.\nTo use these rules, store them in lifecycle.json, and run this. It replaces all rules that are there, so add the others to the file first:\n  {}",
        lifecycle.command
    ));
    Ok(exit_code::DONE)
}
