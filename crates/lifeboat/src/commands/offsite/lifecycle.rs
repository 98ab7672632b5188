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
    /// Off-site retention; must match the setting on the nodes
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
        "If you have shortened --keep, do not apply these rules yet: they would delete \
         older objects that existing backups still need. First wait as many days as the \
         longest rule specifies.\nTo apply the rules, save them as lifecycle.json and run \
         the command below. It replaces all existing rules, so first add any that you want \
         to keep to the file:\n  {}",
        lifecycle.command
    ));
    Ok(exit_code::DONE)
}
