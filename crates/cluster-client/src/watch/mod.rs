//! Provides watches that reconnect with a backoff, and the log messages for their failures.

pub mod backup;
pub mod single_object;

use futures::Stream;
use kube::Resource;
use kube::api::Api;
use kube::runtime::WatchStreamExt;
use kube::runtime::utils::Backoff;
use kube::runtime::watcher::{Config, Error, Event, watcher};
use serde::de::DeserializeOwned;
use std::fmt::Debug;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The API server closes a watch after this time, and the next one resumes from there. A dead
/// connection is only noticed 5 s after this timeout (kube-runtime: `next_with_idle_timeout`), so
/// the default would hide changes for five minutes.
const WATCH_TIMEOUT_SECS: u32 = 60;

/// Selects the object with this name.
pub fn named(name: &str) -> Config {
    Config::default().fields(&format!("metadata.name={name}"))
}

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

const INITIAL_DELAY: Duration = Duration::from_millis(500);
/// Short, because there is one operator per cluster with few watches.
const MAX_DELAY: Duration = Duration::from_secs(5);

/// Delays between retries of a watch: doubled each time, up to 5 s.
#[derive(Debug, Default)]
struct WatchBackoff(u32);

impl Iterator for WatchBackoff {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        let delay = INITIAL_DELAY.saturating_mul(1 << self.0.min(8));
        self.0 = self.0.saturating_add(1);
        Some(delay.min(MAX_DELAY))
    }
}

impl Backoff for WatchBackoff {
    fn reset(&mut self) {
        self.0 = 0;
    }
}

/// Returns the message for a watch error, or `None` if the error is expected in normal operation.
pub fn watch_error_message(error: &Error) -> Option<String> {
    Some(match error {
        // A new CRD is served after a short delay, and another controller recreates a deleted one.
        Error::InitialListFailed(kube::Error::Api(status))
        | Error::WatchStartFailed(kube::Error::Api(status))
            if status.code == 404 =>
        {
            return None;
        }
        Error::InitialListFailed(error) | Error::WatchStartFailed(error) => {
            crate::error::api_error_message(error)
        }
        // The resource version is too old. The watch relists, which is normal.
        Error::WatchError(status) if status.code == 410 => return None,
        Error::WatchError(status) => status.message.clone(),
        other => other.to_string(),
    })
}

/// Logs a watch error only when it differs from the last one.
#[derive(Debug, Default)]
pub struct WatchErrorLog(Mutex<String>);

impl WatchErrorLog {
    pub fn report(&self, error: &Error) {
        let Some(message) = watch_error_message(error) else {
            return;
        };
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if *last != message {
            tracing::warn!("watch failed: {message}");
            *last = message;
        }
    }

    pub fn reset(&self) {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clear();
    }
}
