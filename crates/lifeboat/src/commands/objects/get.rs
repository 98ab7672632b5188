//! Implements `etcd-lifeboat get`, which shows objects at a point in time.

use super::object_output::{self, ObjectFormat, ObjectOutputArgs};
use super::raw_keys::{RawArgs, base64, describe_key_range, escape_bytes, key_range};
use crate::cli::flags::point_in_time::PointInTimeArgs;
use crate::cli::{exit_code, output};
use crate::commands::objects::selector_args::{
    DEFAULT_NAMESPACE, HistorySourceArgs, ObjectSelectorArgs,
};
use anyhow::ensure;
use queries::GetQuery;
use queries::raw_keys::PastKeyspace;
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
#[command(mut_arg("at", |at| at.help(
    "Use the state as of TIME, such as 1h (one hour ago), \"yesterday 22:00\" or \
     2026-12-20T22:00:00Z. Use before-deletion for the state just before an object was deleted \
     [default: the most recent known state, or with --from, the state in that backup]"
)))]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) objects: ObjectSelectorArgs,
    #[command(flatten)]
    pub(super) point: PointInTimeArgs,
    /// With --from, include the changes recorded after that backup
    #[arg(long, conflicts_with_all = ["at", "at_revision"])]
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
    if args.raw.raw {
        return get_raw(&args);
    }
    let opened = args
        .source
        .request()
        .open_state(args.point.parse_for_objects(args.newest)?)?;
    let query = GetQuery {
        objects: args.objects.to_selector(DEFAULT_NAMESPACE),
        at: opened.at,
    };
    object_output::objects(
        &opened.history,
        &query,
        args.show,
        args.objects.is_single_object(),
    )
}

fn get_raw(args: &Args) -> anyhow::Result<u8> {
    let keys = &key_range(&args.objects.what, args.raw.prefix)?;
    let format = &args.show.output;
    ensure!(
        matches!(
            format,
            ObjectFormat::Table | ObjectFormat::Name | ObjectFormat::Json
        ),
        "with --raw, --output must be table, name or json"
    );
    let request = args.source.request();
    if request.options.encryption_config.is_some() || request.options.etcd_prefix.is_some() {
        output::note("warning: --encryption-config and --etcd-prefix have no effect on raw keys");
    }
    let opened = request.open_state(args.point.parse(args.newest)?)?;
    let state = PastKeyspace::open(&opened.history, keys, opened.at)?;
    state.warn(&object_output::warning_printer());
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
