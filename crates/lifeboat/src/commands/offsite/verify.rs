//! Implements `etcd-lifeboat offsite verify`.

use super::destination_args::{DestinationArgs, FilterArgs};
use crate::cli::progress_bar::TerminalProgress;
use crate::cli::signal_guard::SignalGuard;
use crate::cli::{exit_code, output};
use backup::stop_signal::StopSignalMonitor;
use jiff::Timestamp;
use offsite::changes::verify::UploadedChangeVerifier;
use offsite::decryption_test_record;
use offsite::download::verify::verify;
use offsite::encryption::AgeIdentities;
use std::collections::BTreeSet;
use std::path::PathBuf;
use text::escape::counted;

/// Verify that off-site backups are intact and can be decrypted
///
/// Reads each node's most recent off-site backup, and the changes uploaded since. To check that
/// changes continue a backup, temporarily downloads that backup to $TMPDIR. On success,
/// records at the destination that the private key has been verified. `kubectl lifeboat status`
/// shows a reminder if the key has not been verified in the last 180 days.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat offsite verify s3://backups/etcd --offsite-key backup.key
  etcd-lifeboat offsite verify s3://backups/etcd --offsite-key backup.key --all --node node-1")]
pub(crate) struct Args {
    #[command(flatten)]
    dest: DestinationArgs,
    #[command(flatten)]
    filter: FilterArgs,
    /// Private key file for decrypting the backups
    #[arg(long = "offsite-key", alias = "key", value_name = "FILE")]
    key: Option<PathBuf>,
    /// Require the backups to be signed with this key. To find a node's signing key, run `offsite
    /// copy --output json` on that node
    #[arg(long, value_name = "KEY")]
    signer: Option<String>,
    /// Verify all unexpired backups and their changes, not just each node's most recent
    #[arg(long)]
    all: bool,
}

pub(super) fn run(args: Args) -> anyhow::Result<u8> {
    let identities = args.key.as_deref().map(AgeIdentities::read).transpose()?;
    let store = args.dest.open()?;
    let filter = args.filter.to_filter();
    let catalog = args.filter.load_catalog(&*store, identities.as_ref())?;
    let now = store
        .clock()
        .map_or_else(Timestamp::now, |(store_time, _)| store_time);
    let (copies, expired) = catalog.backups_to_verify(&filter, args.all, now);
    anyhow::ensure!(
        !copies.is_empty(),
        "no matching backups found in {}",
        store.name()
    );
    let mut decrypted = BTreeSet::new();
    let mut all_intact = true;
    let bar = TerminalProgress::new();
    let mut rows = Vec::new();
    let (signer, guard) = (args.signer.as_deref(), SignalGuard::new()?);
    let verifier = UploadedChangeVerifier {
        store: &*store,
        catalog: &catalog,
        identities: identities.as_ref(),
        signer,
        monitor: &StopSignalMonitor(guard.stop.clone(), bar.clone()),
    };
    let changes = verifier.run(&filter, if args.all { &copies } else { &[] });
    anyhow::ensure!(!guard.stop.is_requested(), "interrupted");
    drop(guard);
    for copy in copies {
        let mut own = changes.iter().filter(|own| own.backup.key == copy.key);
        let read = match own.find_map(|own| own.backup_stats) {
            Some(stats) => Ok(stats),
            None => verify(&*store, copy, identities.as_ref(), signer, &bar),
        };
        let result = match read {
            Ok(read) => {
                if copy.key.encrypted {
                    decrypted.insert(copy.key.lineage.cluster);
                }
                format!(
                    "intact: {}, {}",
                    counted(read.objects, "object"),
                    output::size(read.bytes)
                )
            }
            Err(error) => {
                all_intact = false;
                format!("FAILED: {error}")
            }
        };
        rows.push([&copy.backup, copy.node(), &result].map(output::one_line));
    }
    bar.finish();
    for report in changes {
        let name = format!("changes after {}", report.backup.backup);
        for warning in report.warnings {
            output::note(&format!("warning: {name}: {warning}"));
        }
        let Some(result) = report.end.transpose() else {
            continue;
        };
        all_intact &= result.is_ok();
        let result = result.map_or_else(
            |error| format!("FAILED: {error}"),
            |end| format!("intact up to {:.0} (revision {})", end.at, end.revision),
        );
        rows.push([&name, "-", &result].map(output::one_line));
    }
    if expired > 0 {
        output::note(&format!(
            "skipped {}; expired data may already have been deleted",
            counted(expired, "expired backup")
        ));
    }
    output::print(&output::table(["NAME", "NODE", "RESULT"], rows));
    for cluster in decrypted {
        if let Some(newest) =
            decryption_test_record::newest_if_undecryptable(&*store, cluster, identities.as_ref())
        {
            output::note(&format!(
                "the private key was not marked as verified because it cannot decrypt the \
                 cluster's most recent off-site backup ({} from node {})",
                newest.backup, newest.key.lineage.node
            ));
        } else if let Err(error) =
            decryption_test_record::write_marker(&*store, cluster, Timestamp::now())
        {
            output::note(&format!(
                "the private key is valid, but this result could not be recorded at the \
                 destination: {error}. `kubectl lifeboat status` may still remind you to verify \
                 the key"
            ));
        }
    }
    Ok(exit_code::success_if(all_intact))
}
