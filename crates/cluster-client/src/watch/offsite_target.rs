//! Watches the `OffsiteTarget` of the cluster, for backup servers.

use crate::watch::single_object::{ObjectChange, watch_one};
use cluster_api::offsite_target::{DEFAULT_TARGET, OffsiteTarget, OffsiteTargetSpec};
use futures::{Stream, StreamExt};
use kube::Client;
use kube::api::Api;
use std::future::ready;

/// Watches the default target, starting with its current state. A cluster without the CRD has no
/// target.
pub fn watch_target(client: Client) -> impl Stream<Item = ObjectChange<OffsiteTargetSpec>> + Send {
    let seen = watch_one::<OffsiteTarget>(Api::all(client), DEFAULT_TARGET);
    seen.filter_map(|seen| ready(seen.change))
        .map(|change| change.map(|target| target.spec))
}
