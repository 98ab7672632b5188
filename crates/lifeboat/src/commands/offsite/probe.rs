//! `etcd-lifeboat offsite probe`.

use super::place::PlaceArgs;
use crate::cli::exit_code;
use crate::cli::output;
use backup_plan::restore::instructions::numbered;
use jiff::Timestamp;
use offsite::probe::probe;
use offsite::protection::protection;
use offsite::store::StoreUrl;
use offsite::theft::Harm;

/// Check whether a place can store copies, and whether stolen credentials could destroy them
///
/// Writes small objects, reads them, and tries to overwrite and to remove them. Run it with the credentials of a node. It prints the commands that
/// protect the copies.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat offsite probe s3://backups/etcd")]
pub(super) struct Args {
    #[command(flatten)]
    place: PlaceArgs,
}

pub(super) fn run(args: Args) -> anyhow::Result<u8> {
    let store = args.place.open()?;
    let probed = probe(&*store);
    let is_usable = probed.findings.iter().all(|finding| finding.is_usable);
    let rows = probed.findings.iter();
    let rows = rows.map(|finding| [finding.check.into(), output::one_line(&finding.result)]);
    output::print(&output::table(["CHECK", "RESULT"], rows));
    if let Some(theft) = probed.theft {
        let place = &args.place.place;
        let who = match place {
            StoreUrl::Directory(_) => "An attacker on a node",
            StoreUrl::Bucket { .. } => "An attacker with these credentials",
        };
        let mut lines = match theft.harm() {
            Harm::None => vec![format!("{who} can neither overwrite nor remove an object.")],
            Harm::Hidden => vec![format!(
                "{who} can hide copies, but not destroy them: the store keeps the older versions. Bring them back soon: the rules that `etcd-lifeboat offsite lifecycle` prints remove hidden versions after 32 days."
            )],
            Harm::Destroyed => {
                let software = store.software();
                let steps = protection(place, software.as_deref(), &theft, Timestamp::now());
                let first = format!("{who} can destroy all copies in {place}. To prevent that:");
                [vec![first], numbered(&steps)].concat()
            }
        };
        if theft.harm() != Harm::Destroyed && matches!(place, StoreUrl::Bucket { .. }) {
            lines.push("`probe` has not tried to change the bucket itself: its versions, its rules or its policy. Who can do that can destroy all copies. So allow a node to write and to list, and nothing else: it is not enough to deny it to delete.".into());
        }
        output::print(&format!("\n{}\n", lines.join("\n")));
    }
    Ok(if is_usable {
        exit_code::DONE
    } else {
        exit_code::FAILED
    })
}
