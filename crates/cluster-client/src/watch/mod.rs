//! Provides watches that reconnect with a backoff.
//!
//! - [`watch_objects`], [`backoff`]: the underlying watch and its retry policy.
//! - [`single_object`], [`backup`], [`offsite_target`]: watches of one named object.

pub mod backoff;
pub mod backup;
pub mod offsite_target;
pub mod single_object;

use crate::watch::backoff::WatchBackoff;
use futures::Stream;
use kube::Resource;
use kube::api::Api;
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{Config, Error, Event, watcher};
use serde::de::DeserializeOwned;
use std::fmt::Debug;

/// The API server closes a watch after this time, and the next one resumes from there. A dead
/// connection is only noticed 5 s after this timeout (kube-runtime: `next_with_idle_timeout`), so
/// the default would hide changes for five minutes.
const WATCH_TIMEOUT_SECS: u32 = 60;

/// Lists all objects, then streams their events. The stream continues after errors.
pub fn watch_objects<K>(
    api: Api<K>,
    config: Config,
) -> impl Stream<Item = Result<Event<K>, Error>> + Send + use<K>
where
    K: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
{
    watcher(api, config.timeout(WATCH_TIMEOUT_SECS)).backoff(WatchBackoff::default())
}
