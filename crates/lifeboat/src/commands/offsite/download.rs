//! Implements `etcd-lifeboat offsite fetch`.

use super::destination_args::{DestinationArgs, FilterArgs};
use crate::cli::offsite_download::{accept_newest, download};
use crate::cli::progress_bar::TerminalProgress;
use crate::cli::verify_report::format_report;
use crate::cli::{exit_code, output};
use anyhow::Context;
use disk::durable_file;
use jiff::{Timestamp, Zoned};
use offsite::catalog::resolve::BackupRequest;
use offsite::changes::download::WantedChanges;
use offsite::download::error::FetchError;
use offsite::encryption::AgeIdentities;
use offsite::select::downloader::{DownloadOptions, DownloadedBackup};
use offsite::select::{backup_url::split_lineage, changes::DownloadedChanges};
use policy::time_parser::parse_time;
use repository::directory::Repository;
use repository::timeline::PointInTime;
use repository::verify::snapshot::{VerifyLevel, VerifyOptions, verify};
use restore::LATEST;
use std::path::{Path, PathBuf};
use text::shell::ShellCommand;

/// Download and verify an off-site backup
///
/// NAME is a backup name shown by `list`, or `latest`. You can pass the downloaded directory to
/// other commands, such as `restore`, `cluster-restore`, `verify` and `diff`.
///
/// If NAME matches backups of several clusters, you are asked to choose. Without a terminal, the
/// command fails and prints a command for each choice.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat offsite fetch s3://backups/etcd latest --offsite-key backup.key
  etcd-lifeboat offsite fetch s3://backups/etcd latest --offsite-key backup.key \\
      --node node-1 --not-after 2026-11-22T03:15:00Z")]
pub(crate) struct Args {
    #[command(flatten)]
    dest: DestinationArgs,
    /// Name of the backup, or `latest`
    name: String,
    #[command(flatten)]
    filter: FilterArgs,
    /// Ignore backups taken after this time. Accepts values such as 1h (one hour ago), "yesterday
    /// 22:00" or 2026-11-22T03:15:00Z
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_time(text, &Zoned::now()))]
    not_after: Option<Timestamp>,
    /// Also download the most recent uploaded changes, into the backup's directory
    #[arg(long, conflicts_with = "not_after")]
    newest: bool,
    /// Private key file for decrypting the backup
    #[arg(long = "offsite-key", alias = "key", value_name = "FILE")]
    key: Option<PathBuf>,
    /// Require the backup to be signed with this key. To find a node's signing key, run `offsite
    /// copy --output json` on that node
    #[arg(long, value_name = "KEY")]
    signer: Option<String>,
    /// Directory to download into, created if needed. The backup is saved in its own subdirectory
    #[arg(long, value_name = "DIR", default_value = ".")]
    to: PathBuf,
}

/// Holds a backup downloaded into a node's backup directory, where retention would soon remove it.
fn hold_downloaded_backup(to: &Path, path: &Path) {
    let name = path.file_name().and_then(|name| name.to_str());
    let held = name
        .zip(Repository::open(to).ok())
        .and_then(|(name, repository)| {
            let others = repository.entries().ok()?.len();
            (os::SUPPORTS_NODES && others > 1 && repository.hold(name).is_ok()).then_some(name)
        });
    if let Some(name) = held {
        output::note(&format!(
            "placed a hold on the downloaded backup to exempt it from the retention policy. \
             To release the hold, run: {}",
            ShellCommand::new("etcd-lifeboat hold --release")
                .arg(name)
                .option("--backup-dir", to.display())
        ));
    }
}

pub(super) fn run(args: Args) -> anyhow::Result<u8> {
    // A new machine has no backup directory yet.
    if !args.to.exists() {
        let created = durable_file::create_dir_all(&args.to);
        created.with_context(|| format!("cannot create {}", args.to.display()))?;
    }
    output::require_directory(&args.to)?;
    let identities = args.key.as_deref().map(AgeIdentities::read).transpose()?;
    let store = args.dest.open()?;
    let (name, lineage) = split_lineage(&args.name).map_err(exit_code::usage_error)?;
    let mut filter = args.filter.to_filter();
    filter.lineage = lineage.or(filter.lineage);
    let request = BackupRequest {
        filter,
        name: Some(name).filter(|name| *name != LATEST),
        not_after: args.not_after,
        not_above: None,
    };
    let options = DownloadOptions {
        identities: identities.as_ref(),
        signer: args.signer.as_deref(),
        to: &args.to,
    };
    let mut outcome = DownloadedChanges::default();
    let wanted = args.newest.then_some(WantedChanges::Until(None));
    let changes = (wanted, &mut outcome);
    let (path, report) = match download(&args.name, &request, &*store, &options, changes) {
        Ok(DownloadedBackup { path, report, .. }) => {
            hold_downloaded_backup(&args.to, &path);
            (path, report)
        }
        Err(error) => match error.downcast_ref() {
            // The changes were added to an earlier download, which may have been damaged since.
            Some(FetchError::AlreadyDownloaded { path }) if args.newest => {
                output::note(&error.to_string());
                let options = VerifyOptions {
                    level: VerifyLevel::Content,
                    trailer_optional: false,
                };
                let bar = TerminalProgress::new();
                let report = verify(path, &options, &bar);
                bar.finish();
                (path.clone(), report?)
            }
            _ => return Err(error),
        },
    };
    output::print(&format_report(&path.display().to_string(), &report));
    if let Some(omitted) = outcome.omitted {
        output::note(&omitted.caveat().to_string());
    }
    if let Some(last) = accept_newest(outcome)? {
        let flag = PointInTime::Revision(last).flag();
        output::note(&format!("to include the changes, restore with {flag}"));
    }
    Ok(exit_code::success_if(report.ok))
}
