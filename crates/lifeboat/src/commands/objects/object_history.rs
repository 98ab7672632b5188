//! Implements `etcd-lifeboat history`, which shows who changed objects and when.

use super::history_output::{self, HistoryFormat};
use crate::commands::objects::raw::key_history;
use crate::commands::objects::raw::key_selection::{RawArgs, key_range};
use crate::commands::objects::selector_args::{
    DEFAULT_NAMESPACE, HistorySourceArgs, ObjectSelectorArgs, parse_optional_time,
};
use jiff::Timestamp;
use queries::{ClusterHistory, LogQuery, ObjectSelector};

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
#[command(mut_arg("raw", |raw| raw.conflicts_with_all(["namespace", "all_namespaces", "selector", "sum", "status", "from"])))]
pub(crate) struct Args {
    #[command(flatten)]
    objects: ObjectSelectorArgs,
    #[command(flatten)]
    log: LogArgs,
    #[command(flatten)]
    source: HistorySourceArgs,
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
        let options = key_history::KeyLogOptions {
            since: parse_optional_time(flags.since.as_deref())?.unwrap_or(Timestamp::MIN),
            limit: flags.limit,
            has_values: flags.patch,
            format: flags.output,
        };
        let keys = key_range(&selector.what, args.raw.prefix)?;
        return key_history::run(&keys, &args.source.backup_path, &options);
    }
    let query = flags.query(selector.to_selector(DEFAULT_NAMESPACE))?;
    let (history, _download) = args.source.open()?;
    history_output::print(flags.output, flags.patch, |sink| history.log(&query, sink))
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
