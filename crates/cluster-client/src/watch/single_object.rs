//! Watches one object by its name.

use crate::lenient_decode::Lenient;
use crate::watch::backoff::watch_error_message;
use crate::watch::watch_objects;
use futures::{Stream, StreamExt};
use kube::Resource;
use kube::api::Api;
use kube::runtime::watcher;
use serde::de::DeserializeOwned;
use std::fmt::Debug;

#[derive(Debug, Clone, PartialEq)]
pub enum ObjectChange<K> {
    /// The current state of the object.
    Is(K),
    /// The object does not exist.
    Gone,
    /// The object cannot be read, for the given reason. The watch continues.
    Failed(String),
}

impl<K> ObjectChange<K> {
    pub(crate) fn map<T>(self, convert: impl FnOnce(K) -> T) -> ObjectChange<T> {
        match self {
            ObjectChange::Is(object) => ObjectChange::Is(convert(object)),
            ObjectChange::Gone => ObjectChange::Gone,
            ObjectChange::Failed(problem) => ObjectChange::Failed(problem),
        }
    }
}

#[derive(Debug, PartialEq)]
pub(crate) struct WatchUpdate<K> {
    pub(crate) change: Option<ObjectChange<K>>,
    /// Whether the event was an error, even one that is not reported as a change.
    pub(crate) failed: bool,
}

/// Watches the object with this name. The first change is its current state.
pub(crate) fn watch_one<K>(
    all: Api<Lenient<K>>,
    name: &str,
) -> impl Stream<Item = WatchUpdate<K>> + Send + use<K>
where
    K: Resource + Clone + Debug + DeserializeOwned + Send + 'static,
    K::DynamicType: Send + Sync,
    Lenient<K>: Resource + DeserializeOwned,
{
    let named = watcher::Config::default().fields(&format!("metadata.name={name}"));
    let mut listed = false;
    watch_objects(all, named).map(move |event| {
        let failed = event.is_err();
        let change = match event {
            Ok(watcher::Event::Init) => {
                listed = false;
                None
            }
            Ok(watcher::Event::InitApply(found)) => {
                listed = true;
                Some(to_object_change(found))
            }
            Ok(watcher::Event::InitDone) => (!listed).then_some(ObjectChange::Gone),
            Ok(watcher::Event::Apply(found)) => Some(to_object_change(found)),
            Ok(watcher::Event::Delete(_)) => Some(ObjectChange::Gone),
            Err(error) => watch_error_message(&error).map(ObjectChange::Failed),
        };
        WatchUpdate { change, failed }
    })
}

fn to_object_change<K>(found: Lenient<K>) -> ObjectChange<K> {
    match found.object {
        // A terminating object still counts: it may be waiting for its finalizers.
        Ok(object) => ObjectChange::Is(object),
        Err(problem) => ObjectChange::Failed(problem),
    }
}
