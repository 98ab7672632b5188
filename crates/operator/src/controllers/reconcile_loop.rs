//! Runs a controller whenever the cache changes.

use crate::cache::Cache;
use crate::context::Context;
use futures::future::BoxFuture;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

const DEBOUNCE: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Controllers also run without a change, because deadlines pass and not everything is watched.
const RESYNC_INTERVAL: Duration = Duration::from_secs(10);

/// Calls `reconcile` on every change and periodically, until the watches end. Because that is often,
/// `reconcile` should cache its API requests with `CachedResult`.
pub(crate) async fn run<'a>(
    context: &'a Context,
    cache: &'a Cache,
    name: &'static str,
    reconcile: impl Fn() -> BoxFuture<'a, Result<(), kube::Error>>,
) {
    cache.ready().await;
    let mut changes = cache.changes();
    loop {
        tokio::time::sleep(DEBOUNCE).await;
        changes.mark_unchanged();
        if let Err(error) = reconcile().await {
            context.report_error(name, &error);
            tokio::time::sleep(RETRY_DELAY).await;
        } else if let Ok(Err(_)) = tokio::time::timeout(RESYNC_INTERVAL, changes.changed()).await {
            return;
        }
    }
}

/// Caches the result of API requests until their inputs change or it expires. Most changes in a
/// cluster do not affect the result.
pub(crate) struct CachedResult<I, T>(Mutex<Option<(I, T, Instant)>>);

impl<I, T> Default for CachedResult<I, T> {
    fn default() -> Self {
        CachedResult(Mutex::new(None))
    }
}

impl<I: PartialEq, T: Clone> CachedResult<I, T> {
    /// Returns the cached value if it is still valid, and otherwise awaits `compute`. Errors are not
    /// cached.
    pub(crate) async fn get<E>(
        &self,
        inputs: I,
        ttl: impl Fn(&T) -> Duration,
        compute: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let mut last = self.0.lock().await;
        if let Some((last_inputs, value, at)) = &*last
            && *last_inputs == inputs
            && at.elapsed() < ttl(value)
        {
            return Ok(value.clone());
        }
        *last = None;
        let at = Instant::now();
        let value = compute.await?;
        *last = Some((inputs, value.clone(), at));
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[tokio::test]
    async fn result_is_cached_until_change_error_or_expiry() {
        let asked = Cell::new(0);
        let value = CachedResult::default();
        let get = async |inputs: &'static str, ttl, result: Result<(), ()>| {
            let compute = async {
                asked.set(asked.get() + 1);
                result
            };
            let _ = value.get(inputs, |()| ttl, compute).await;
            asked.get()
        };
        let (long, over) = (Duration::from_secs(3600), Duration::ZERO);
        assert_eq!(get("a", long, Ok(())).await, 1);
        assert_eq!(get("a", long, Ok(())).await, 1);
        assert_eq!(get("b", long, Err(())).await, 2);
        assert_eq!(get("b", long, Ok(())).await, 3);
        assert_eq!(get("b", long, Ok(())).await, 3);
        assert_eq!(get("b", over, Ok(())).await, 4);
    }
}
