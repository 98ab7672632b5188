//! Implements `etcd-lifeboat get`, which shows objects at a point in time.

use super::object_output::{self, ObjectOutputArgs};
use crate::commands::objects::raw;
use crate::commands::objects::raw::key_selection::{RawArgs, key_range};
use crate::commands::objects::selector_args::{
    DEFAULT_NAMESPACE, HistorySourceArgs, ObjectSelectorArgs, PointInTimeArgs,
};
use queries::{GetQuery, QueryError};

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
    objects: ObjectSelectorArgs,
    #[command(flatten)]
    point: PointInTimeArgs,
    #[command(flatten)]
    show: ObjectOutputArgs,
    #[command(flatten)]
    source: HistorySourceArgs,
    #[command(flatten)]
    raw: RawArgs,
    /// With --raw, print only the value, byte for byte
    #[arg(long, requires = "raw", conflicts_with_all = ["prefix", "output"], help_heading = "Raw keys")]
    print_value_only: bool,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    if args.raw.raw {
        let keys = key_range(&args.objects.what, args.raw.prefix)?;
        let format = (&args.show.output, args.print_value_only);
        return raw::get::run(&keys, &args.point, &args.source, format);
    }
    let (history, snapshot) = args.source.open()?;
    if snapshot.is_some() && args.point.at.is_some() {
        return Err(QueryError::TimeInSnapshot.into());
    }
    // A relative time is evaluated again afterward, so that it includes the changes just recorded.
    history.catch_up(args.point.point_in_time()?.time());
    let query = GetQuery {
        objects: args.objects.to_selector(DEFAULT_NAMESPACE),
        at: args.point.point_in_time()?,
    };
    object_output::objects(&history, &query, args.show, args.objects.is_single_object())
}
