//! Implements `etcd-lifeboat offsite probe`.

use super::destination_args::DestinationArgs;
use crate::cli::{exit_code, output};
use jiff::Timestamp;
use offsite::bucket::credential_audit::StolenCredentialImpact;
use offsite::bucket::hardening_advice::protection;
use offsite::bucket::probe::probe;
use offsite::store::StoreUrl;
use text::manual_steps::format_numbered;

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
    dest: DestinationArgs,
}

pub(super) fn run(args: Args) -> anyhow::Result<u8> {
    let store = args.dest.open()?;
    let probed = probe(&*store);
    let is_usable = probed.findings.iter().all(|finding| finding.is_usable);
    let rows = probed.findings.iter();
    let rows = rows.map(|finding| [finding.check.into(), output::one_line(&finding.result)]);
    output::print(&output::table(["CHECK", "RESULT"], rows));
    if let Some(access) = probed.audit {
        let url = &args.dest.place;
        let attacker = match url {
            StoreUrl::Directory(_) => "An attacker on a node",
            StoreUrl::Bucket { .. } => "An attacker with these credentials",
        };
        let mut lines = match access.worst_case() {
            StolenCredentialImpact::None => {
                vec![format!("{attacker} cannot overwrite or delete objects.")]
            }
            StolenCredentialImpact::Hidden => vec![format!(
                "{attacker} can delete or overwrite backups, but the bucket keeps their previous \
                 versions. After an attack, recover those versions promptly, because the rules \
                 from `etcd-lifeboat offsite lifecycle` delete noncurrent versions after 32 days."
            )],
            StolenCredentialImpact::Destroyed => {
                let software = store.server_software();
                let steps = protection(url, software.as_deref(), &access, Timestamp::now());
                let first =
                    format!("{attacker} can destroy all backups in {url}. To prevent this:");
                [vec![first], format_numbered(&steps)].concat()
            }
        };
        if access.worst_case() != StolenCredentialImpact::Destroyed
            && matches!(url, StoreUrl::Bucket { .. })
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
