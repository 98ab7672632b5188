//! Implements `etcd-lifeboat top`, which shows what uses space in etcd and who writes it.

use super::object_output::warning_printer;
use crate::cli::{exit_code, output};
use crate::commands::objects::history_output::HistoryFormat;
use crate::commands::objects::selector_args::EtcdPrefixArgs;
use jiff::Timestamp;
use kubernetes_objects::kubectl_name;
use policy::quota::{describe_usage, quota_warning};
use queries::ClusterHistory;
use queries::local::LocalHistory;
use queries::result_line::{DatabaseUsage, ResourceStorageUsage, ResultLine, StorageUsageReport};
use repository::directory::{DEFAULT_ROOT, Repository};
use std::path::PathBuf;
use text::display::format_local;

const MAX_ROWS: usize = 30;

/// Show which resources use the most space in etcd and who writes them
///
/// Reads the most recent backup and the last 24 hours of the change log on this node. This puts no
/// load on etcd.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat top
  etcd-lifeboat top --output json")]
pub(crate) struct Args {
    /// Backup directory
    #[arg(long = "backup-dir", alias = "backup-path", value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: HistoryFormat,
    #[command(flatten)]
    prefix: EtcdPrefixArgs,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let repository = Repository::open_as_owner(&args.backup_path)?;
    print(read(repository, &args.prefix)?, args.output)
}

pub(super) fn print(top: StorageUsageReport, format: HistoryFormat) -> anyhow::Result<u8> {
    output::print(&match format {
        HistoryFormat::Json => output::json(&top)?,
        HistoryFormat::Table => table(&top),
        HistoryFormat::Lines => serde_json::to_string(&ResultLine::Top(top))? + "\n",
    });
    Ok(exit_code::SUCCESS)
}

/// Runs the query once no other heavy command is running beside the server.
pub(crate) fn read(
    repository: Repository,
    prefix: &EtcdPrefixArgs,
) -> anyhow::Result<StorageUsageReport> {
    let history = LocalHistory::from_directory(repository, prefix.options(), warning_printer());
    history.catch_up(None);
    let _permit = host::memory_guard::acquire_permit()?;
    Ok(history.top()?)
}

fn table(top: &StorageUsageReport) -> String {
    // Most clusters do not share their etcd, so the prefix column is usually omitted.
    let has_prefixes = top.all.iter().any(|usage| usage.etcd_prefix.is_some());
    let skipped = usize::from(!has_prefixes);
    let rows = top.all.iter().take(MAX_ROWS).map(|usage| {
        let row = [
            output::or_dash(usage.etcd_prefix.as_ref()),
            output::one_line(&kubectl_name(&usage.resource)),
            output::or_dash(usage.namespace.as_ref()),
            usage.objects.to_string(),
            output::size(usage.bytes),
            usage.changes.to_string(),
            output::size(usage.changed_bytes),
            output::or_dash(usage.writer.as_ref()),
        ];
        row.into_iter().skip(skipped)
    });
    let header = [
        "ETCD PREFIX",
        "RESOURCE",
        "NAMESPACE",
        "OBJECTS",
        "SIZE",
        "CHANGES",
        "WRITTEN",
        "TOP WRITER",
    ];
    let mut text = output::table(header.into_iter().skip(skipped), rows);
    let sum =
        |bytes: fn(&ResourceStorageUsage) -> u64| output::size(top.all.iter().map(bytes).sum());
    text += &format!(
        "Total object size: {}. Data written from {} to {}: {}\n",
        sum(|usage| usage.bytes),
        format_local(top.since),
        format_local(top.until),
        sum(|usage| usage.changed_bytes)
    );
    text + &top.database.as_ref().map(database_text).unwrap_or_default()
}

fn database_text(usage: &DatabaseUsage) -> String {
    let mut text = describe_usage(usage.bytes, usage.space.as_ref());
    if let Some(growth) = &usage.growth {
        let since = format_local(growth.since);
        text += &match growth.bytes_per_day {
            0 => format!(". The database has not grown since {since}"),
            bytes => format!(
                ". The database has grown by {} per day since {since}",
                output::size(bytes)
            ),
        };
    }
    text += ".\n";
    if let Some(warning) = quota_warning(usage.bytes, usage.space.as_ref(), Timestamp::now()) {
        text += &format!("{warning}.\n");
    }
    text
}
