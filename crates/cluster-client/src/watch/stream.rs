//! Watches objects.

use crate::watch::backoff::WatchBackoff;
use futures::Stream;
use kube::Resource;
use kube::api::Api;
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{Config, Error, Event, watcher};
use serde::de::DeserializeOwned;
use std::fmt::Debug;

/// The API server ends a watch after this time, and the next one goes on from there. If its connection is dead, nothing ends it, and the library
/// gives it up 5 s later (kube-runtime: `next_with_idle_timeout`). By default that takes five minutes, in which no change is seen.
const WATCH_FOR_S: u32 = 60;

/// The events of a watch, which begins with a list of all objects. After an error, it goes on.
pub fn watch_objects<K>(
    api: Api<K>,
    config: Config,
) -> impl Stream<Item = Result<Event<K>, Error>> + Send + use<K>
where
    K: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
{
    watcher(api, config.timeout(WATCH_FOR_S)).backoff(WatchBackoff::default())
}
