//! Implements `etcd-lifeboat offsite lifecycle`.

use crate::cli::exit_code::{self, usage_error};
use crate::cli::output;
use offsite::format::OffsiteRetention;
use offsite::lifecycle_rules::generate_rules;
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
    keep: OffsiteRetention,
}

pub(super) fn run(args: Args) -> anyhow::Result<u8> {
    let Some(lifecycle) = generate_rules(&args.place, args.keep) else {
        return Err(usage_error(
            "directories do not support lifecycle rules; run `etcd-lifeboat offsite prune` \
         daily instead",
        ));
    };
    output::print(&format!("{:#}\n", lifecycle.rules));
    output::note(&format!(
        "If you recently reduced --keep, applying these rules now would delete objects that \
         existing backups still need. In that case, wait until the longest expiration period in \
         these rules has elapsed since you changed --keep.\nApplying these rules replaces the \
         bucket's existing lifecycle rules. Save the output as lifecycle.json, add any existing \
         rules that you want to keep, and then run:\n  {}",
        lifecycle.command
    ));
    Ok(exit_code::SUCCESS)
}
