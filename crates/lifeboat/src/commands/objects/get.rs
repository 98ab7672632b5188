//! Implements `etcd-lifeboat get`, which shows objects at a point in time.

use super::object_output::{self, ObjectFormat, ObjectOutputArgs};
use super::raw_keys::{
    RawArgs, base64, describe_key_range, escape_bytes, key_range, open_key_state,
    parse_point_in_time,
};
use crate::cli::backup_source::Changes;
use crate::cli::{exit_code, output};
use crate::commands::objects::selector_args::{
    DEFAULT_NAMESPACE, HistorySourceArgs, ObjectSelectorArgs, PointInTimeArgs,
};
use anyhow::ensure;
use queries::PointInTime;
use queries::{GetQuery, QueryError};
use restore::RecoveryTarget;
use serde_json::json;
use std::io::Write;

/// Show Kubernetes objects as they were at a point in time
///
/// Reads the backups and change log on this node. Works without an API server or etcd.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat get configmap web -n shop --at yesterday -o yaml
  etcd-lifeboat get all -n shop --at before-deletion
  etcd-lifeboat get deployments -A --at \"2026-12-20 22:00\"
  etcd-lifeboat get secrets -n shop --from snapshot.db -o yaml
  etcd-lifeboat get --raw /gateway/ --prefix --at 1h

Exit codes: 0 success, 1 not found or results incomplete, 2 usage error.")]
#[command(mut_arg("raw", |raw| raw.conflicts_with_all(["namespace", "all_namespaces", "selector", "clean"])))]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) objects: ObjectSelectorArgs,
    #[command(flatten)]
    pub(super) point: PointInTimeArgs,
    /// With an off-site URL or a backup downloaded with its changes, include the most recent
    /// uploaded changes
    #[arg(long, requires = "from", conflicts_with_all = ["at", "at_revision"])]
    newest: bool,
    #[command(flatten)]
    pub(super) show: ObjectOutputArgs,
    #[command(flatten)]
    pub(super) source: HistorySourceArgs,
    #[command(flatten)]
    raw: RawArgs,
    /// With --raw, print only the value, byte for byte
    #[arg(long, requires = "raw", conflicts_with_all = ["prefix", "output"], help_heading = "Raw keys")]
    print_value_only: bool,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let changes = args.point.changes(Changes::from_flags(None, args.newest))?;
    if args.raw.raw {
        return get_raw(&args, changes);
    }
    let (history, _download) = args.source.open(changes)?;
    if history.repository().is_none() && args.point.at.is_some() {
        return Err(QueryError::TimeInSnapshot.into());
    }
    // A relative time is evaluated again afterward, so that it includes the changes just recorded.
    history.catch_up(args.point.point_in_time()?.time());
    let query = GetQuery {
        objects: args.objects.to_selector(DEFAULT_NAMESPACE),
        at: match changes {
            Changes::Until(RecoveryTarget::Time(time)) if args.source.from.is_some() => {
                PointInTime::Time(time)
            }
            _ => args.point.point_in_time()?,
        },
    };
    object_output::objects(&history, &query, args.show, args.objects.is_single_object())
}

fn get_raw(args: &Args, changes: Changes) -> anyhow::Result<u8> {
    let keys = &key_range(&args.objects.what, args.raw.prefix)?;
    let (input, format) = (&args.source, &args.show.output);
    ensure!(
        matches!(
            format,
            ObjectFormat::Table | ObjectFormat::Name | ObjectFormat::Json
        ),
        "with --raw, --output must be table, name or json"
    );
    let from = input
        .from
        .as_deref()
        .map(|from| (from, &input.source, changes));
    let point = parse_point_in_time(&args.point)?;
    let (state, _download) = open_key_state(keys, point, input.backup_dir(), from)?;
    let (mut array, mut count) = (output::JsonArray::default(), 0u64);
    let uncertain = state.each(keys, &mut |entry| {
        count += 1;
        match format {
            _ if args.print_value_only => std::io::stdout().write_all(entry.value)?,
            ObjectFormat::Json => array.print(json!({
                "key": base64(entry.key),
                "value": base64(entry.value),
                "mod_revision": entry.revision,
                "version": entry.version,
                "lease": entry.lease,
            })),
            ObjectFormat::Name => output::print(&format!("{}\n", escape_bytes(entry.key))),
            _ => output::print(&format!(
                "{}\n{}\n",
                escape_bytes(entry.key),
                escape_bytes(entry.value)
            )),
        }
        anyhow::Ok(())
    })?;
    std::io::stdout().flush()?;
    if *format == ObjectFormat::Json {
        array.finish();
    }
    if let Some(warning) = uncertain {
        output::error(&warning.to_string());
        return Ok(exit_code::FAILURE);
    }
    let (keys, state) = (describe_key_range(keys), state.describe());
    ensure!(count > 0, "no key {keys} found in {state}");
    output::note(&format!("read from {state}"));
    Ok(exit_code::SUCCESS)
}
