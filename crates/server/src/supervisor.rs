//! Restarts a background task after a panic, so that a bug in it does not stop backups.

use futures::FutureExt;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::task::JoinHandle;

/// Keeps a recurring panic from flooding the log.
const RESTART_DELAY: Duration = Duration::from_secs(30);

pub(crate) fn spawn<F: Future<Output = ()> + Send + 'static>(
    name: &'static str,
    work: impl FnMut() -> F + Send + 'static,
) -> JoinHandle<()> {
    tokio::spawn(supervise(name, work))
}

/// Runs `work` to completion, restarting it after a panic.
pub(crate) async fn supervise<F: Future<Output = ()>>(
    name: &'static str,
    mut work: impl FnMut() -> F,
) {
    loop {
        let attempt = async {
            inject_test_panic(name).await;
            work().await
        };
        if AssertUnwindSafe(attempt).catch_unwind().await.is_ok() {
            return;
        }
        tracing::error!(
            retry_s = RESTART_DELAY.as_secs(),
            "background task \"{name}\" crashed and will be restarted; backups are not \
             affected. This is a bug; please report it and include the preceding log lines"
        );
        tokio::time::sleep(RESTART_DELAY).await;
    }
}

/// Runs `work` on a low-priority thread, which a hung disk can block without harm. Returns `None` if
/// it panics.
pub(crate) async fn run_at_low_priority<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (sender, result) = tokio::sync::oneshot::channel();
    let run = move || {
        os::node::lower_thread_priority();
        let _ = sender.send(work());
    };
    std::thread::Builder::new().spawn(run).ok()?;
    result.await.ok()
}

/// Locks `mutex` even if it is poisoned, because a task that panics is restarted.
pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Lets a test make every supervised task panic. Has no effect in release builds.
#[allow(clippy::panic)]
async fn inject_test_panic(_name: &str) {
    #[cfg(debug_assertions)]
    if std::env::var_os("LIFEBOAT_TEST_BUG_BESIDE_BACKUPS").is_some() {
        panic!("injected test failure in {_name}");
    }
}
