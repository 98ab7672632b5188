//! `etcd-lifeboat offsite verify`.

use super::place::{PlaceArgs, Which};
use crate::cli::exit_code;
use crate::cli::output;
use crate::cli::progress_bar::Bar;
use jiff::Timestamp;
use offsite::fetch::{Copy, copies};
use offsite::format::last_of_lost;
use offsite::proven_key;
use offsite::sealed::Identities;
use offsite::verify::verify;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// Prove that copies can be decrypted and are whole
///
/// Reads the newest copy of each node, and writes nothing to a disk. Then it notes in the store that the private key works: `kubectl lifeboat status`
/// reminds you when nobody has done that for 180 days.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat offsite verify s3://backups/etcd --key backup.key
  etcd-lifeboat offsite verify s3://backups/etcd --key backup.key --all --node node-1")]
pub(super) struct Args {
    #[command(flatten)]
    place: PlaceArgs,
    #[command(flatten)]
    which: Which,
    /// File with the private key
    #[arg(long = "offsite-key", alias = "key", value_name = "FILE")]
    key: Option<PathBuf>,
    /// Public key of the node that must have signed the copies, as `copy --output json` prints it
    #[arg(long, value_name = "KEY")]
    signer: Option<String>,
    /// Read all copies
    #[arg(long)]
    all: bool,
}

pub(super) fn run(args: Args) -> anyhow::Result<u8> {
    let identities = args.key.as_deref().map(Identities::read).transpose()?;
    let store = args.place.open()?;
    let mut nodes = BTreeSet::new();
    let mut expired = 0;
    let copies = copies(&*store, &args.which.whose())?;
    let now = store
        .clock()
        .map_or_else(Timestamp::now, |(theirs, _)| theirs);
    let lost = last_of_lost(copies.iter().map(|copy| &copy.key));
    let lost: Vec<_> = lost.into_values().cloned().collect();
    let wanted = |copy: &Copy| {
        let holder = &copy.key.holder;
        // The newest of each node comes first, and stays also after its time.
        let is_newest = nodes.insert((holder.cluster, holder.node.clone()));
        let is_expired = copy.key.expires < now && !lost.contains(&copy.key);
        expired += u32::from(args.all && is_expired && !is_newest);
        is_newest || args.all && !is_expired
    };
    let copies: Vec<_> = copies.into_iter().filter(wanted).collect();
    if copies.is_empty() {
        output::error(&format!("{} has no such copy", store.name()));
        return Ok(exit_code::FAILED);
    }
    let mut decrypted = BTreeSet::new();
    let mut are_whole = true;
    let bar = Bar::new();
    let rows: Vec<_> = copies
        .into_iter()
        .map(|copy| {
            let signer = args.signer.as_deref();
            let read = verify(&*store, &copy, identities.as_ref(), signer, &bar);
            let result = match read {
                Ok(read) => {
                    if copy.key.encrypted {
                        decrypted.insert(copy.key.holder.cluster);
                    }
                    format!(
                        "whole: {} objects, {}",
                        read.objects,
                        output::bytes(read.bytes)
                    )
                }
                Err(error) => {
                    are_whole = false;
                    format!("FAILED: {error}")
                }
            };
            [copy.backup, copy.key.holder.node, result].map(|text| output::one_line(&text))
        })
        .collect();
    bar.finish();
    if expired > 0 {
        output::note(&format!(
            "{expired} copies were not read: their time is over, and the store may have removed parts of them"
        ));
    }
    output::print(&output::table(["NAME", "NODE", "RESULT"], rows));
    for cluster in decrypted {
        if let Some(newest) = proven_key::not_opened(&*store, cluster, identities.as_ref()) {
            output::note(&format!(
                "this key does not open {} of {}, the newest copy of the cluster, so it does not count as proven",
                newest.backup, newest.key.holder.node
            ));
        } else if let Err(error) = proven_key::note(&*store, cluster, Timestamp::now()) {
            output::note(&format!(
                "the key works, but `kubectl lifeboat status` does not learn that: {error}"
            ));
        }
    }
    Ok(if are_whole {
        exit_code::DONE
    } else {
        exit_code::FAILED
    })
}
