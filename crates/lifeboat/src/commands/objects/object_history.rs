//! Implements `etcd-lifeboat history`, which shows who changed objects and when.

use super::history_output::{self, HistoryFormat};
use super::object_output::warning_printer;
use super::raw_keys::{RawArgs, base64, escape_bytes, key_range};
use crate::cli::{exit_code, output};
use crate::commands::objects::selector_args::{
    DEFAULT_NAMESPACE, HistorySourceArgs, ObjectSelectorArgs, parse_optional_time,
};
use jiff::Timestamp;
use queries::QueryError;
use queries::raw_keys::{KeyLog, KeyLogEntry};
use queries::{ClusterHistory, LogQuery, ObjectSelector};
use serde_json::{Value, json};
use text::display::format_local;

/// Show the change history of Kubernetes objects: who changed what, and when
///
/// Reads the change log on this node, which covers the last few days.
/// Status-only changes are omitted unless you pass --status.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat history deployment/web -n shop
  etcd-lifeboat history deployment/web -n shop --since 2d -p
  etcd-lifeboat history all -n shop --since 1h
  etcd-lifeboat history all -n shop --since yesterday --sum
  etcd-lifeboat history --raw /gateway/ --prefix --since 1h -p")]
#[command(mut_arg("raw", |raw| raw.conflicts_with_all(["namespace", "all_namespaces", "selector", "sum", "status"])))]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) objects: ObjectSelectorArgs,
    #[command(flatten)]
    pub(super) log: LogArgs,
    #[command(flatten)]
    pub(super) source: HistorySourceArgs,
    #[command(flatten)]
    raw: RawArgs,
}

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct LogArgs {
    /// Show only changes since this time. Accepts values such as 1h (one hour ago), yesterday or
    /// "2026-12-20 22:00"
    #[arg(long, value_name = "WHEN")]
    pub(crate) since: Option<String>,
    /// Show the net change to each object instead of individual changes
    #[arg(long)]
    pub(crate) sum: bool,
    /// With --sum, ignore changes after this time
    #[arg(long, value_name = "WHEN", requires = "sum")]
    pub(crate) until: Option<String>,
    /// Show old and new values
    #[arg(short, long)]
    pub(crate) patch: bool,
    /// Include status changes
    #[arg(long)]
    pub(crate) status: bool,
    /// Maximum number of changes to show, most recent first
    #[arg(long, value_name = "N", default_value = "100", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) limit: u16,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    pub(crate) output: HistoryFormat,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let (selector, flags) = (&args.objects, &args.log);
    if args.raw.raw {
        return print_key_history(&args);
    }
    let query = flags.query(selector.to_selector(DEFAULT_NAMESPACE))?;
    let opened = args
        .source
        .request()
        .open_changes(query.since.unwrap_or(Timestamp::MIN))?;
    history_output::print(flags.output, flags.patch, |sink| {
        opened.history.log(&query, sink)
    })
}

impl LogArgs {
    pub(super) fn query(&self, objects: ObjectSelector) -> anyhow::Result<LogQuery> {
        Ok(LogQuery {
            objects,
            since: parse_optional_time(self.since.as_deref())?,
            limit: self.limit,
            status: self.status,
            sum: self.sum,
            until: parse_optional_time(self.until.as_deref())?,
        })
    }
}

/// Prints the changes to raw keys, most recent first.
fn print_key_history(args: &Args) -> anyhow::Result<u8> {
    let flags = &args.log;
    let since = parse_optional_time(flags.since.as_deref())?.unwrap_or(Timestamp::MIN);
    let keys = key_range(&args.objects.what, args.raw.prefix)?;
    let opened = args.source.request().open_changes(since)?;
    let repository = opened
        .history
        .repository()
        .ok_or(QueryError::ChangesInSnapshot)?;
    let mut log = KeyLog::open(
        repository.root(),
        &keys,
        since,
        flags.patch,
        &warning_printer(),
    )?;
    let is_json = !matches!(flags.output, HistoryFormat::Table);
    let (mut array, mut count) = (output::JsonArray::default(), 0u64);
    while let Some(change) = log.next_change()? {
        count += 1;
        if count > flags.limit.into() {
            continue;
        }
        if is_json {
            array.print(change_to_json(&change));
        } else {
            output::print(&format_change(&change));
        }
    }
    if is_json {
        array.finish();
    }
    let (first, last) = (format_local(log.period.0), format_local(log.period.1));
    let shown = count.min(flags.limit.into());
    output::note(&format!(
        "showing {shown} of {count} changes from {first} to {last}"
    ));
    for gap in &log.gaps {
        let (from, to) = (format_local(gap.from), format_local(gap.to));
        output::note(&match gap.ended {
            Some(_) => format!("warning: etcd was reset or restored between {from} and {to}"),
            None => format!("warning: changes from {from} to {to} were not recorded"),
        });
    }
    Ok(exit_code::SUCCESS)
}

fn change_kind(change: &KeyLogEntry<'_>) -> &'static str {
    match change.version {
        _ if change.is_deletion => "deleted",
        1 => "created",
        _ => "changed",
    }
}

fn change_to_json(change: &KeyLogEntry<'_>) -> Value {
    json!({
        "revision": change.revision,
        "at": change.at,
        "is_exact": change.is_exact,
        "what": change_kind(change),
        "key": base64(change.key),
        "value": change.value.map(base64),
    })
}

fn format_change(change: &KeyLogEntry<'_>) -> String {
    let (kind, value) = (change_kind(change), change.value);
    let at = change
        .at
        .map_or_else(|| "unknown time".into(), format_local);
    let before = if change.is_exact || change.at.is_none() {
        ""
    } else {
        "before "
    };
    let value = value.map_or_else(String::new, |value| format!("  {}\n", escape_bytes(value)));
    let (revision, key) = (change.revision, escape_bytes(change.key));
    format!("{before}{at}  revision {revision}  {kind}  {key}\n{value}")
}
