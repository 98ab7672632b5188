//! `etcd-lifeboat offsite copy`.

use super::place::{PlaceArgs, shown};
use crate::cli::exit_code;
use crate::cli::logged_copy::log_copy;
use crate::cli::output::{self, Format};
use crate::cli::progress_bar::Bar;
use backup_store::repository::{DEFAULT_ROOT, time_of_name};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use jiff::{SignedDuration, Timestamp};
use offsite::format::Keep;
use offsite::newest::{NodeCopies, Signed};
use offsite::sealed::Recipients;
use offsite::store::{Lock, Store, StoreSettings, StoreUrl};
use serde::Serialize;
use std::path::PathBuf;

/// The next backup is due long before.
const OLD: SignedDuration = SignedDuration::from_hours(48);

/// Copy the newest proven backup of this node
///
/// Backups that were downloaded, exported or copied into the backup directory are skipped.
///
/// Only pages that changed since the last copy are sent. The name of a copy says until when it stays: `prune` removes it after that.
///
/// Object stores take their credentials and settings from the usual variables: for S3, AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and,
/// for other stores, AWS_ENDPOINT_URL; for Azure, AZURE_STORAGE_CONNECTION_STRING; for Google, GOOGLE_APPLICATION_CREDENTIALS.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat offsite copy s3://backups/etcd --recipients backup.pub
  etcd-lifeboat offsite copy file:///mnt/nfs/etcd --recipients backup.pub --keep h=24,d=7")]
pub(super) struct Args {
    #[command(flatten)]
    place: PlaceArgs,
    /// File with the public keys that can decrypt the copies, one in each line; `keygen` makes one
    #[arg(long, value_name = "FILE")]
    recipients: Option<PathBuf>,
    /// Do not encrypt: anyone who can read the directory becomes administrator of the cluster
    #[arg(long, conflicts_with = "recipients")]
    unencrypted: bool,
    /// For how many hours, days, weeks and months one copy of each stays
    #[arg(long, value_name = "PERIODS", default_value_t)]
    keep: Keep,
    /// Let the store refuse to remove the copy before its time: governance, which some people can undo, or compliance, which nobody can
    #[arg(long, value_name = "LOCK", default_value_t, value_parser = PossibleValuesParser::new(Lock::ALL.map(Lock::name)).try_map(|name| name.parse::<Lock>()))]
    lock: Lock,
    /// Limit for sending, in MiB per second
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u64).range(1..))]
    max_bandwidth: Option<u64>,
    /// Directory of the backups
    #[arg(long = "backup-dir", alias = "backup-path", value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Format,
}

/// The result. Scripts depend on its JSON.
#[derive(Serialize)]
struct Copied {
    name: String,
    revision: i64,
    place: String,
    expires: Timestamp,
    sent_bytes: u64,
    sent_objects: u64,
    /// Whether there was nothing new to copy.
    existed: bool,
    signer: String,
}

pub(super) fn run(args: Args) -> anyhow::Result<u8> {
    let recipients = match (&args.recipients, args.unencrypted, &args.place.place) {
        (Some(file), _, _) => Some(Recipients::read(file)?),
        (None, true, StoreUrl::Directory(_)) => None,
        (None, true, _) => {
            output::error(
                "copies in an object store are always encrypted: give the public key with --recipients",
            );
            return Ok(exit_code::USAGE);
        }
        (None, false, _) => {
            output::error(
                "a copy contains the keys of the cluster: give the public key for which it is encrypted with --recipients; `etcd-lifeboat offsite keygen` makes one",
            );
            return Ok(exit_code::USAGE);
        }
    };
    let store = args.place.open_with(StoreSettings {
        lock: args.lock,
        max_bytes_per_s: args.max_bandwidth.map(|mib| mib.saturating_mul(1 << 20)),
        ..StoreSettings::default()
    })?;
    let node = NodeCopies {
        backup_path: &args.backup_path,
        recipients: recipients.as_ref(),
        keep: args.keep,
    };
    let bar = Bar::new();
    let copied = node.copy(&*store, &bar);
    bar.finish();
    let problem = copied.as_ref().err().map(ToString::to_string);
    let logged = copied
        .as_ref()
        .map_err(|_| problem.as_deref().unwrap_or_default());
    if let Some(problem) = log_copy(&args.backup_path, &store.name(), logged) {
        output::note(&format!("warning: {problem}"));
    }
    let Signed {
        copied,
        signer,
        warnings,
        ..
    } = copied?;
    let lost = copied.health.problem(Timestamp::now());
    let old = too_old(&copied.copy.backup);
    for warning in warnings.iter().chain(&lost).chain(&old) {
        output::note(&format!("warning: {warning}"));
    }
    let result = Copied {
        name: copied.copy.backup,
        revision: copied.copy.revision,
        place: store.name(),
        expires: copied.expires,
        sent_bytes: copied.sent_bytes,
        sent_objects: copied.sent_objects,
        existed: copied.existed,
        signer,
    };
    output::print(&match args.output {
        Format::Json => output::json(&result)?,
        Format::Table if result.existed => {
            format!("{} has a copy in {} already\n", result.name, result.place)
        }
        Format::Table => format!(
            "copied {} to {}: {} in {} objects, kept until {} UTC\n",
            result.name,
            result.place,
            output::bytes(result.sent_bytes),
            result.sent_objects,
            shown(result.expires)
        ),
    });
    copy_former(&node, &*store);
    Ok(exit_code::DONE)
}

/// Who copies by a timer must notice that the backups have ended.
fn too_old(backup: &str) -> Option<String> {
    let age = Timestamp::now().duration_since(time_of_name(backup)?);
    (age > OLD).then(|| {
        format!(
            "the newest backup of this node is {} days old: run `etcd-lifeboat list`, and look at the log of its backups",
            age.as_hours() / 24
        )
    })
}

/// The copy of the newest backup exists, whatever happens here.
fn copy_former(node: &NodeCopies<'_>, store: &dyn Store) {
    let bar = Bar::new();
    let former = node.copy_former(store, &bar);
    bar.finish();
    let warn = |problem: String| {
        output::note(&format!(
            "warning: the last backup of a former cluster has no copy that stays; the next `offsite copy` tries again: {problem}"
        ));
    };
    match former {
        Err(error) => warn(error.to_string()),
        Ok(former) => {
            for (name, copied) in former {
                match copied {
                    Ok(copied) if copied.copy.backup != name => output::note(&format!(
                        "warning: the disk has damaged {name}, the last backup of a former cluster. {} was copied in its place, and is kept until {} UTC",
                        copied.copy.backup,
                        shown(copied.expires)
                    )),
                    Ok(copied) => output::note(&format!(
                        "also copied {name}, the last backup of a former cluster: {}, kept until {} UTC",
                        output::bytes(copied.sent_bytes),
                        shown(copied.expires)
                    )),
                    Err(error) => warn(error.to_string()),
                }
            }
        }
    }
}
