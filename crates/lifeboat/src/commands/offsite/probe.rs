//! Implements `etcd-lifeboat offsite probe`.

use super::destination::DestinationArgs;
use crate::cli::{exit_code, output};
use jiff::Timestamp;
use offsite::bucket::credential_audit::WorstCaseDamage;
use offsite::bucket::probe::probe;
use offsite::bucket::protection::protection;
use offsite::store::StoreUrl;
use text::instruction::format_numbered;

/// Test a destination and check whether stolen credentials can destroy backups
///
/// Writes small test objects, reads them back, and tries to overwrite and delete them. Run this
/// command with a node's credentials. If the backups are at risk, it prints instructions for
/// protecting them.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat offsite probe s3://backups/etcd")]
pub(super) struct Args {
    #[command(flatten)]
    place: DestinationArgs,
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
        let mut lines = match theft.worst_case() {
            WorstCaseDamage::None => vec![format!("{who} cannot overwrite or delete objects.")],
            WorstCaseDamage::Hidden => vec![format!(
                "{who} can delete or overwrite backups, but the bucket keeps their previous \
                 versions. After an attack, recover those versions promptly, because the rules \
                 from `etcd-lifeboat offsite lifecycle` delete noncurrent versions after 32 days."
            )],
            WorstCaseDamage::Destroyed => {
                let software = store.server_software();
                let steps = protection(place, software.as_deref(), &theft, Timestamp::now());
                let first = format!("{who} can destroy all backups in {place}. To prevent this:");
                [vec![first], format_numbered(&steps)].concat()
            }
        };
        if theft.worst_case() != WorstCaseDamage::Destroyed
            && matches!(place, StoreUrl::Bucket { .. })
        {
            lines.push(
                "The probe does not test whether these credentials can change the bucket's \
                 versioning, lifecycle rules or policy. Anyone who can change those settings can \
                 destroy all backups, even without delete permission. Make sure that the nodes \
                 cannot change those settings."
                    .into(),
            );
        }
        output::print(&format!("\n{}\n", lines.join("\n")));
    }
    Ok(exit_code::success_if(is_usable))
}
