//! `etcd-lifeboat offsite lifecycle`.

use crate::cli::exit_code;
use crate::cli::output;
use offsite::format::Keep;
use offsite::lifecycle::lifecycle;
use offsite::store::StoreUrl;

/// Print bucket lifecycle rules that expire old backups without `prune`
///
/// Unlike `prune`, lifecycle rules also delete the last remaining backups of a lost cluster.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat offsite lifecycle s3://backups/etcd > lifecycle.json")]
pub(super) struct Args {
    /// Off-site destination: s3://BUCKET/PREFIX, az://CONTAINER/PREFIX or gs://BUCKET/PREFIX
    #[arg(value_name = "URL")]
    place: StoreUrl,
    /// Off-site retention policy; must match the policy configured on the nodes
    #[arg(long, value_name = "KEEP", default_value_t)]
    keep: Keep,
}

pub(super) fn run(args: Args) -> anyhow::Result<u8> {
    let Some(lifecycle) = lifecycle(&args.place, args.keep) else {
        output::error(
            "directories do not support lifecycle rules; run `etcd-lifeboat offsite prune` \
         daily instead",
        );
        return Ok(exit_code::USAGE);
    };
    output::print(&format!("{:#}\n", lifecycle.rules));
    output::note(&format!(
        "If you recently shortened --keep, do not apply these rules yet, because they would \
         delete objects that existing backups still need. Wait for the number of days in \
         the longest rule first.\nTo apply the rules, save them as lifecycle.json and run \
         the following command. The command replaces all of the bucket's lifecycle rules, \
         so copy any that you want to keep into the file first:\n  {}",
        lifecycle.command
    ));
    Ok(exit_code::DONE)
}
