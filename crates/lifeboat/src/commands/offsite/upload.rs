//! Implements `etcd-lifeboat offsite copy`.

use super::destination_args::{DestinationArgs, format_utc};
use crate::cli::exit_code::{self, usage_error};
use crate::cli::output::{self, Format};
use crate::cli::progress_bar::TerminalProgress;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use jiff::{SignedDuration, Timestamp};
use offsite::encryption::AgeRecipients;
use offsite::format::OffsiteRetention;
use offsite::store::{ObjectLockMode, Store, StoreSettings, StoreUrl};
use offsite::upload::node_uploader::{NodeUploadReport, NodeUploader, log_upload};
use repository::directory::{DEFAULT_ROOT, parse_backup_time};
use serde::Serialize;
use std::path::PathBuf;
use text::escape::counted;

/// A backup older than this suggests that backups have stopped.
const STALE_BACKUP_AGE: SignedDuration = SignedDuration::from_hours(48);

/// Upload this node's most recent verified backup
///
/// Backups that were downloaded, exported or copied into the backup directory are skipped.
///
/// Uploads are incremental: only database pages that have changed since the last upload are sent.
/// Object names include an expiration time, which `prune` uses to delete expired backups.
///
/// Credentials and settings are read from the standard environment variables. For S3, set
/// AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION, plus AWS_ENDPOINT_URL for S3-compatible
/// storage. For Azure, set AZURE_STORAGE_CONNECTION_STRING. For Google Cloud Storage, set
/// GOOGLE_APPLICATION_CREDENTIALS.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat offsite copy s3://backups/etcd --recipients backup.pub
  etcd-lifeboat offsite copy file:///mnt/nfs/etcd --recipients backup.pub --keep h=24,d=7")]
pub(super) struct Args {
    #[command(flatten)]
    dest: DestinationArgs,
    /// File containing the public keys to encrypt the backup with, one per line (see `keygen`)
    #[arg(long, value_name = "FILE")]
    recipients: Option<PathBuf>,
    /// Disable encryption (file:// only). Anyone who can read the directory can then gain
    /// administrator access to the cluster
    #[arg(long, conflicts_with = "recipients")]
    unencrypted: bool,
    /// Number of hourly, daily, weekly and monthly off-site backups to retain. For example,
    /// h=24,d=7 keeps 24 hourly and 7 daily backups
    #[arg(long, value_name = "PERIODS", default_value_t)]
    keep: OffsiteRetention,
    /// Object lock mode, which protects backups from deletion until they expire. Privileged users
    /// can bypass a governance lock; no one can bypass a compliance lock
    #[arg(long, value_name = "LOCK", default_value_t, value_parser = PossibleValuesParser::new(ObjectLockMode::ALL.map(ObjectLockMode::name)).try_map(|name| name.parse::<ObjectLockMode>()))]
    lock: ObjectLockMode,
    /// Upload bandwidth limit, in MiB/s or with a unit, such as 50MB/s
    #[arg(long, value_name = "SIZE", value_parser = crate::cli::flags::parse_bandwidth)]
    max_bandwidth: Option<u64>,
    /// Backup directory
    #[arg(long = "backup-dir", alias = "backup-path", value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Format,
}

/// The command's output. Scripts depend on its JSON.
#[derive(Serialize)]
struct UploadResult {
    name: String,
    revision: i64,
    place: String,
    expires: Timestamp,
    sent_bytes: u64,
    sent_objects: u64,
    /// Whether the backup had already been uploaded.
    existed: bool,
    signer: String,
}

pub(super) fn run(args: Args) -> anyhow::Result<u8> {
    let recipients = match (&args.recipients, args.unencrypted, &args.dest.place) {
        (Some(file), _, _) => Some(AgeRecipients::read(file)?),
        (None, true, StoreUrl::Directory(_)) => None,
        (None, true, _) => {
            return Err(usage_error(
                "backups in object storage must be encrypted; pass a public key file with \
                 --recipients",
            ));
        }
        (None, false, _) => {
            return Err(usage_error(
                "backups contain the cluster's private keys and must be encrypted. Generate \
                 a key pair with `etcd-lifeboat offsite keygen` and pass the public key \
                 file with --recipients",
            ));
        }
    };
    let store = args.dest.open_with(StoreSettings {
        lock: args.lock,
        max_bytes_per_s: args.max_bandwidth,
        ..StoreSettings::default()
    })?;
    let node = NodeUploader {
        backup_path: &args.backup_path,
        recipients: recipients.as_ref(),
        keep: args.keep,
    };
    let bar = TerminalProgress::new();
    let copied = node.upload_latest(&*store, &bar);
    bar.finish();
    let problem = copied.as_ref().err().map(ToString::to_string);
    let logged = copied
        .as_ref()
        .map_err(|_| problem.as_deref().unwrap_or_default());
    if let Some(problem) = log_upload(&args.backup_path, &store.name(), logged) {
        output::note(&format!("warning: {problem}"));
    }
    let NodeUploadReport {
        outcome: copied,
        signer,
        warnings,
        ..
    } = copied?;
    let damage = copied.health.problem(Timestamp::now());
    let stale = stale_backup_warning(&copied.copy.backup);
    for warning in warnings.iter().chain(&damage).chain(&stale) {
        output::note(&format!("warning: {warning}"));
    }
    let result = UploadResult {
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
            format!(
                "{} has already been uploaded to {}\n",
                result.name, result.place
            )
        }
        Format::Table => format!(
            "uploaded {} to {}: {} in {}, kept until {} UTC\n",
            result.name,
            result.place,
            output::size(result.sent_bytes),
            counted(result.sent_objects, "object"),
            format_utc(result.expires)
        ),
    });
    upload_previous_clusters(&node, &*store);
    Ok(exit_code::SUCCESS)
}

/// Returns a warning if the backup is stale, so that scheduled uploads do not hide an outage.
fn stale_backup_warning(backup: &str) -> Option<String> {
    let age = Timestamp::now().duration_since(parse_backup_time(backup)?);
    (age > STALE_BACKUP_AGE).then(|| {
        format!(
            "the most recent backup on this node is {} days old, so backups may have stopped. Run \
             `etcd-lifeboat list` and check the backup logs",
            age.as_hours() / 24
        )
    })
}

/// Uploads the last backups of previous clusters. Failures only warn: the main upload succeeded.
fn upload_previous_clusters(node: &NodeUploader<'_>, store: &dyn Store) {
    let bar = TerminalProgress::new();
    let previous = node.upload_final_backups(store, &bar);
    bar.finish();
    let warn = |problem: String| {
        output::note(&format!(
            "warning: cannot upload the last backup taken before etcd was reset or restored: \
             {problem}. The next `offsite copy` will retry"
        ));
    };
    let previous = match previous {
        Ok(previous) => previous,
        Err(error) => return warn(error.to_string()),
    };
    for (name, copied) in previous {
        match copied {
            Ok(copied) if copied.copy.backup != name => output::note(&format!(
                "warning: the last backup taken before etcd was reset or restored \
                 ({name}) is corrupt. Uploaded {} instead (kept until {} UTC). Check this \
                 node's backup disk for errors",
                copied.copy.backup,
                format_utc(copied.expires)
            )),
            Ok(copied) => output::note(&format!(
                "also uploaded {name} (the last backup taken before etcd was reset or \
                 restored): {}, kept until {} UTC",
                output::size(copied.sent_bytes),
                format_utc(copied.expires)
            )),
            Err(error) => warn(error.to_string()),
        }
    }
}
