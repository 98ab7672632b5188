//! Watches one object by its name, such as the default `OffsiteTarget`.

use crate::lenient_decode::MaybeParsed;
use crate::watch::{named, watch_error_message, watch_objects};
use cluster_api::offsite_target::{DEFAULT_TARGET, OffsiteTarget, OffsiteTargetSpec};
use futures::{Stream, StreamExt};
use kube::api::Api;
use kube::runtime::watcher;
use kube::{Client, Resource};
use serde::de::DeserializeOwned;
use std::fmt::Debug;
use std::future::ready;

#[derive(Debug, Clone, PartialEq)]
pub enum WatchedObjectChange<K> {
    /// The current state of the object.
    Present(K),
    /// The object does not exist.
    Absent,
    /// The object cannot be read, for the given reason. The watch continues.
    Failed(String),
}

impl<K> WatchedObjectChange<K> {
    pub(crate) fn map<T>(self, convert: impl FnOnce(K) -> T) -> WatchedObjectChange<T> {
        match self {
            WatchedObjectChange::Present(object) => WatchedObjectChange::Present(convert(object)),
            WatchedObjectChange::Absent => WatchedObjectChange::Absent,
            WatchedObjectChange::Failed(problem) => WatchedObjectChange::Failed(problem),
        }
    }
}

#[derive(Debug, PartialEq)]
pub(crate) struct WatchUpdate<K> {
    pub(crate) change: Option<WatchedObjectChange<K>>,
    /// Whether the event was an error, even one that is not reported as a change.
    pub(crate) failed: bool,
}

/// Watches the object with this name. The first change is its current state.
pub(crate) fn watch_one<K>(
    api: Api<MaybeParsed<K>>,
    name: &str,
) -> impl Stream<Item = WatchUpdate<K>> + Send + use<K>
where
    K: Resource + Clone + Debug + DeserializeOwned + Send + 'static,
    K::DynamicType: Send + Sync,
    MaybeParsed<K>: Resource + DeserializeOwned,
{
    let mut listed = false;
    watch_objects(api, named(name)).map(move |event| {
        let failed = event.is_err();
        let change = match event {
            Ok(watcher::Event::Init) => {
                listed = false;
                None
            }
            Ok(watcher::Event::InitApply(parsed)) => {
                listed = true;
                Some(to_object_change(parsed))
            }
            Ok(watcher::Event::InitDone) => (!listed).then_some(WatchedObjectChange::Absent),
            Ok(watcher::Event::Apply(parsed)) => Some(to_object_change(parsed)),
            Ok(watcher::Event::Delete(_)) => Some(WatchedObjectChange::Absent),
            Err(error) => watch_error_message(&error).map(WatchedObjectChange::Failed),
        };
        WatchUpdate { change, failed }
    })
}

fn to_object_change<K>(parsed: MaybeParsed<K>) -> WatchedObjectChange<K> {
    match parsed.object {
        // A terminating object still counts: it may be waiting for its finalizers.
        Ok(object) => WatchedObjectChange::Present(object),
        Err(problem) => WatchedObjectChange::Failed(problem),
    }
}

/// Watches the default `OffsiteTarget`, starting with its current state. A cluster without the CRD
/// has no target.
pub fn watch_target(
    client: Client,
) -> impl Stream<Item = WatchedObjectChange<OffsiteTargetSpec>> + Send {
    let updates = watch_one::<OffsiteTarget>(Api::all(client), DEFAULT_TARGET);
    updates
        .filter_map(|update| ready(update.change))
        .map(|change| change.map(|target| target.spec))
}
