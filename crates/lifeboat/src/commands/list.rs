//! Implements `etcd-lifeboat list`.

use crate::cli::color::Painter;
use crate::cli::exit_code;
use crate::cli::output::{self, Format};
use jiff::Timestamp;
use policy::metadata::join_level_names;
use policy::quota::{describe_usage, quota_warning};
use repository::change_log::ChangeLog;
use repository::directory::{DEFAULT_ROOT, LocalOrImported, Repository, RepositoryEntry};
use repository::status::RepositoryStatus;
use repository::timeline::Timeline;
use restore::{RestoreError, restorable_ranges};
use std::path::PathBuf;
use text::escape::counted;

const TIME_FORMAT: &str = "%Y-%m-%d %H:%M UTC";

/// List the backups in a directory, most recent first
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat list
  etcd-lifeboat list --backup-dir /var/backups/etcd --output json")]
pub(crate) struct Args {
    /// Backup directory
    #[arg(long = "backup-dir", aliases = ["backup-path", "backupPath"], value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Format,
}

fn format_recovery_window(repository: &Repository) -> String {
    const SHOWN: usize = 3;
    // A start that is rounded to the minute would be outside the window.
    const EXACT: &str = "%Y-%m-%d %H:%M:%S UTC";
    let entries = repository.entries().map_err(RestoreError::from);
    let spans = entries.and_then(|entries| restorable_ranges(repository, &entries));
    let mut spans = match spans {
        Ok(spans) => spans,
        Err(problem) => return format!("Cannot determine the recovery window: {problem}\n"),
    };
    // A single-revision span is just a backup, which already has a row.
    spans.retain(|span| span.from.revision < span.to.revision);
    let newest = spans.iter().rev().take(SHOWN).map(|span| {
        let from = span.from.at.strftime(EXACT);
        let to = span.to.at.strftime(EXACT);
        format!("{from} to {to}")
    });
    let newest = newest.collect::<Vec<_>>().join(", ");
    let more = match spans.len() {
        0 => return String::new(),
        1..=SHOWN => String::new(),
        all => format!(" (plus {})", counted(all - SHOWN, "earlier range")),
    };
    format!(
        "Recovery window: {newest}{more}. To restore to a point in this window, run \
         `cluster-restore latest --at TIME`.\n"
    )
}

/// Formats each etcd's quota usage as of its most recent verified backup, and any warnings.
fn format_quota_usage(status: &RepositoryStatus) -> (String, Vec<String>) {
    let (mut text, mut warnings) = (String::new(), Vec::new());
    for newest in status.newest_verified() {
        let bytes = newest.size_bytes.unwrap_or_default();
        let space = newest.space.as_ref();
        let etcd = newest.etcd.as_ref();
        let etcd = etcd.map_or_else(String::new, |name| format!("etcd {name}: "));
        text += &output::one_line(&format!("{etcd}{}.", describe_usage(bytes, space)));
        text.push('\n');
        let warning = quota_warning(bytes, space, Timestamp::now());
        warnings.extend(warning.map(|warning| output::one_line(&format!("{etcd}{warning}"))));
    }
    (text, warnings)
}

/// Formats one line for each previous cluster that still has backups.
fn format_previous_clusters(repository: &Repository, entries: &[RepositoryEntry]) -> String {
    let Ok(timeline) = Timeline::load(repository, entries) else {
        return String::new();
    };
    let previous = timeline.incarnations().into_iter().filter_map(|(_, incarnation)| {
        let newest = incarnation.newest.clone().filter(|_| !incarnation.is_running)?;
        Some(
            output::one_line(&format!(
                "{newest} is the last backup taken before etcd was reset or restored ({incarnation})."
            )) + "\n",
        )
    });
    previous.collect()
}

fn format_change_log_coverage(repository: &Repository) -> String {
    match ChangeLog::for_repository(repository).coverage() {
        Ok(None) => String::new(),
        Ok(Some(coverage)) => {
            let gaps = match coverage.gaps {
                0 => String::new(),
                gaps => format!(" It has {}.", counted(gaps, "gap")),
            };
            let since = coverage.since.strftime(TIME_FORMAT);
            let until = coverage.until.strftime(TIME_FORMAT);
            let bytes = output::size(coverage.bytes);
            format!("The change log covers {since} to {until} and uses {bytes}.{gaps}\n")
        }
        Err(problem) => format!("Cannot read the change log: {problem}\n"),
    }
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let repository = Repository::open_as_owner(&args.backup_path)?;
    let status = RepositoryStatus::read(&repository)?;
    let problems = status.entries.iter().filter_map(|line| {
        let problem = line.problem.as_ref()?;
        let text = format!("{} {}: {problem}", line.what, line.name);
        Some(output::one_line(&text))
    });
    let problems: Vec<_> = problems.collect();
    let (space, warnings) = format_quota_usage(&status);
    let text = match args.output {
        Format::Json => output::json(&status.entries)?,
        Format::Table => {
            let or_dash = |value: Option<String>| value.unwrap_or_else(|| "-".into());
            let table = output::table(
                [
                    "NAME",
                    "KIND",
                    "ORIGIN",
                    "REVISION",
                    "SIZE",
                    "WRITTEN",
                    "EXCLUSIVE",
                    "VERIFIED",
                    "HELD",
                ],
                status.entries.into_iter().map(|line| {
                    let name = match &line.etcd {
                        // Show the path relative to the backup directory.
                        Some(etcd) => format!("etcd-{etcd}/{}", line.name),
                        None => line.name,
                    };
                    [
                        output::one_line(&name),
                        match line.provenance {
                            None | Some(LocalOrImported::Local) => line.kind.into(),
                            Some(imported) => format!("{} ({})", line.kind, imported.name()),
                        },
                        or_dash(line.origin),
                        or_dash(line.revision.map(|revision| revision.to_string())),
                        or_dash(line.size_bytes.map(output::size)),
                        or_dash(line.written_bytes.map(output::size)),
                        or_dash(line.own_disk_bytes.map(output::size)),
                        match line.verified.as_slice() {
                            _ if line.not_restorable => "not restorable".into(),
                            [] => "-".into(),
                            levels => join_level_names(levels, ","),
                        },
                        or_dash(line.held.then(|| "held".into())),
                    ]
                }),
            );
            let mut text = Painter::stdout().columns(&table, &["KIND", "VERIFIED"]);
            text += &format!(
                "Backups use {} of disk space in total. EXCLUSIVE shows how much space \
                 removing each backup would free.\n",
                output::size(status.used_bytes)
            );
            text += &space;
            text += &format_previous_clusters(&repository, &repository.entries()?);
            text += &format_change_log_coverage(&repository);
            text += &format_recovery_window(&repository);
            text
        }
    };
    output::print(&text);
    for warning in warnings {
        output::note(&warning);
    }
    for problem in problems {
        output::error(&problem);
    }
    Ok(exit_code::SUCCESS)
}
