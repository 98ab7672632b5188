//! Implements `etcd-lifeboat offsite keygen`, `lifecycle` and `probe`, which set up a destination.

use super::destination_args::DestinationArgs;
use crate::cli::exit_code::{self, usage_error};
use crate::cli::output;
use disk::durable_file;
use jiff::Timestamp;
use offsite::bucket::hardening_advice::{StolenCredentialImpact, protection};
use offsite::encryption::{generate_key_pair, public_keys};
use offsite::format::OffsiteRetention;
use offsite::lifecycle_rules::generate_rules;
use offsite::store::StoreUrl;
use std::path::PathBuf;
use text::manual_steps::format_numbered;

/// Generate a key pair for encrypting off-site backups
///
/// Writes the private key to FILE and prints the public key, which you install on the nodes.
/// Backups cannot be decrypted without the private key, so store it outside the cluster. To guard
/// against losing it, generate a second key pair, install both public keys, and store the private
/// keys in separate locations. The keys are compatible with `age-keygen`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat offsite keygen backup.key > backup.pub")]
pub(crate) struct KeygenArgs {
    /// Path for the private key. If the file already exists, print its public key instead of
    /// generating a new one
    file: PathBuf,
}

pub(super) fn keygen(args: KeygenArgs) -> anyhow::Result<u8> {
    // On a rerun, shell redirection has already truncated the public key file, so print it again.
    if args.file.exists() {
        let keys = public_keys(&args.file)?;
        anyhow::ensure!(
            !keys.is_empty(),
            "{} does not contain a private key",
            args.file.display()
        );
        output::note(&format!(
            "{} already exists; printing its public key instead of generating a new key",
            args.file.display()
        ));
        output::print(&format!("{}\n", keys.join("\n")));
        return Ok(exit_code::SUCCESS);
    }
    let (private, public) = generate_key_pair();
    let text = format!("# public key: {public}\n{private}\n");
    durable_file::write(&args.file, text.as_bytes())
        .map_err(|error| anyhow::anyhow!("cannot write {}: {error}", args.file.display()))?;
    output::print(&format!("{public}\n"));
    Ok(exit_code::SUCCESS)
}

/// Print bucket lifecycle rules that expire old backups without `prune`
///
/// Unlike `prune`, lifecycle rules also delete the last remaining backups of a lost cluster.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat offsite lifecycle s3://backups/etcd > lifecycle.json")]
pub(crate) struct LifecycleArgs {
    /// Off-site destination: s3://BUCKET/PREFIX, az://CONTAINER/PREFIX or gs://BUCKET/PREFIX
    #[arg(value_name = "URL")]
    place: StoreUrl,
    /// Off-site retention policy; must match the policy configured on the nodes
    #[arg(long, value_name = "KEEP", default_value_t)]
    keep: OffsiteRetention,
}

pub(super) fn lifecycle(args: LifecycleArgs) -> anyhow::Result<u8> {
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

/// Test a destination and check whether stolen credentials can destroy backups
///
/// Writes small test objects, reads them back, and tries to overwrite and delete them. Run this
/// command with a node's credentials. If the backups are at risk, it prints instructions for
/// protecting them.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat offsite probe s3://backups/etcd")]
pub(super) struct ProbeArgs {
    #[command(flatten)]
    dest: DestinationArgs,
}

pub(super) fn probe(args: ProbeArgs) -> anyhow::Result<u8> {
    let store = args.dest.open()?;
    let probed = offsite::bucket::probe::probe(&*store);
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
