//! Implements `etcd-lifeboat verify`.

use crate::cli::backup_source::SourceArgs;
use crate::cli::backup_source::{LocalSource, SourceRequest};
use crate::cli::exit_code::{self, usage_error};
use crate::cli::flags::etcd_connection::ConnectionArgs;
use crate::cli::output::{self, Format};
use crate::cli::process_setup::runtime;
use crate::cli::progress_bar::TerminalProgress;
use crate::cli::verify_report::format_report;
use clap::ValueEnum;
use etcd_client::ConnectionConfig;
use repository::directory::DEFAULT_ROOT;
use repository::timeline::PointInTime;
use repository::verify::changes::verify_changes;
use repository::verify::report::VerifyCheck;
use repository::verify::snapshot::{VerifyLevel, VerifyOptions, verify, verify_against_member};
use restore::BackupSource;
use std::path::PathBuf;

/// Verify that a snapshot is complete and restorable, and show its details
///
/// SNAPSHOT can be a backup name, `latest`, a backup's directory, a snapshot file created by any
/// tool, or a copy of a stopped member's db file. The file is never modified. For a backup, the
/// recorded changes that a restore would apply to it are verified too.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Levels (each includes the preceding ones):
  trailer    the SHA-256 at the end of the file matches its contents
  structure  every database page is valid and correctly linked
  content    every record is readable and consistent with the preceding records, and any
             later changes are intact and continue the backup
  member     the member given by --against holds the same data (HashKV); the member blocks
             writes while it computes the hash, so do not use the leader

Examples:
  etcd-lifeboat verify latest
  etcd-lifeboat verify snapshot.db
  etcd-lifeboat verify /var/lib/etcd-auto-backup/2026-11-22_031500
  etcd-lifeboat verify --level content /var/lib/etcd/member/snap/db
  etcd-lifeboat verify --output json snapshot.db
  etcd-lifeboat verify snapshot.db --against https://127.0.0.1:2379 \\
      --cacert ca.crt --cert client.crt --key client.key

Exit codes: 0 verified, 1 corrupt or could not be verified, 2 usage error.")]
pub(crate) struct Args {
    /// Backup name, `latest`, a backup's directory, a snapshot file, or an off-site backup URL
    #[arg(value_name = "SNAPSHOT")]
    snapshot: BackupSource,
    /// Directory that contains the backups
    #[arg(long = "backup-dir", aliases = ["backup-path", "backupPath"], value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: PathBuf,
    /// Verification level. If the file does not end with a SHA-256 checksum, explicitly set this to
    /// structure, content or member [default: content, or member with --against]
    #[arg(long, value_enum)]
    level: Option<LevelArg>,
    /// Endpoint of a running member to compare the snapshot against
    #[arg(long, value_name = "ENDPOINT")]
    against: Option<String>,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Format,
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(flatten)]
    source: SourceArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum LevelArg {
    Trailer,
    Structure,
    Content,
    Member,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let (options, against) = args.options().map_err(usage_error)?;
    let source = args.fetch(options.level)?;
    let path = &source.resolve()?.backup;
    let bar = TerminalProgress::new();
    let mut report = match against {
        None => verify(path, &options, &bar),
        Some(connection) => {
            runtime()?.block_on(verify_against_member(path, &options, &connection, &bar))
        }
    };
    if let (Ok(report), VerifyLevel::Content) = (&mut report, options.level) {
        verify_changes(path, &args.backup_path, report, &bar);
    }
    bar.finish();
    let mut report = report?;
    if let Some(offsite) = &source.offsite
        && let Some(gap) = &offsite.gap
    {
        if offsite.is_named {
            // The changes after an older backup expire before the backup does.
            output::note(&format!("warning: {gap}"));
        } else {
            report.ok = false;
            report
                .checks
                .retain(|check| check.name != "changes" || check.ok != Some(true));
            report.checks.push(VerifyCheck {
                name: "changes",
                ok: Some(false),
                detail: gap.clone(),
                took_ms: 0,
                errors: Vec::new(),
                warnings: Vec::new(),
            });
        }
    }
    output::print(&match args.output {
        Format::Json => output::json(&report)?,
        Format::Table => format_report(&report.file.display().to_string(), &report),
    });
    Ok(exit_code::success_if(report.ok))
}

impl Args {
    /// Downloads an off-site backup with the changes that `--newest` would use.
    fn fetch(&self, level: VerifyLevel) -> anyhow::Result<LocalSource> {
        // A node's /tmp is often in memory, and a laptop's folders are often synced to a cloud.
        let dir = if os::SUPPORTS_NODES {
            ".".into()
        } else {
            std::env::temp_dir()
        };
        let point = (level == VerifyLevel::Content).then_some(PointInTime::Newest);
        let request = SourceRequest {
            accepts_gap: true,
            ..SourceRequest::new(&self.backup_path, point, &dir)
        };
        let mut source = self.source.fetch(&self.snapshot, request)?;
        source.point = None;
        Ok(source)
    }

    fn options(&self) -> Result<(VerifyOptions, Option<ConnectionConfig>), String> {
        let level = self.level.unwrap_or(match self.against {
            Some(_) => LevelArg::Member,
            None => LevelArg::Content,
        });
        let endpoint = match &self.against {
            Some(endpoint) if level == LevelArg::Member => Some(endpoint.clone()),
            Some(_) => {
                return Err(
                    "--against requires --level member: omit --level or set it to member".into(),
                );
            }
            // Without --against, use etcdctl's endpoint.
            None if level == LevelArg::Member => {
                Some(std::env::var("ETCDCTL_ENDPOINTS").map_err(|_| {
                    "--level member requires a member's endpoint: pass --against ENDPOINT \
                     or set ETCDCTL_ENDPOINTS"
                })?)
            }
            None => None,
        };
        let against = endpoint
            .map(|endpoint| self.connection.to_connection(endpoint))
            .transpose()?;
        let options = VerifyOptions {
            level: match level {
                LevelArg::Trailer => VerifyLevel::Trailer,
                LevelArg::Structure => VerifyLevel::Structure,
                LevelArg::Content | LevelArg::Member => VerifyLevel::Content,
            },
            // An explicit level above `trailer` signals that the file may have no checksum.
            trailer_optional: self.level.is_some_and(|level| level != LevelArg::Trailer),
        };
        Ok((options, against))
    }
}
