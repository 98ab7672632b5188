//! Watches the `OffsiteTarget` of the cluster, for backup servers.

use crate::watch::single_object::{WatchedObjectChange, watch_one};
use cluster_api::offsite_target::{DEFAULT_TARGET, OffsiteTarget, OffsiteTargetSpec};
use futures::{Stream, StreamExt};
use kube::Client;
use kube::api::Api;
use std::future::ready;

/// Watches the default target, starting with its current state. A cluster without the CRD has no
/// target.
pub fn watch_target(
    client: Client,
) -> impl Stream<Item = WatchedObjectChange<OffsiteTargetSpec>> + Send {
    let updates = watch_one::<OffsiteTarget>(Api::all(client), DEFAULT_TARGET);
    updates
        .filter_map(|update| ready(update.change))
        .map(|change| change.map(|target| target.spec))
}
