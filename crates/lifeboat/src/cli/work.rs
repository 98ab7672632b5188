//! Lets a command remove what it has begun after a signal.

use super::runtime::runtime;
use backup::stop::{STOP_WITHIN, Stop};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

/// What a shell expects of a program that a signal has ended.
const INTERRUPTED: i32 = 130;

/// Work of a command that ends by itself after a signal, so that it can remove what it has begun. Where it hangs, the process ends soon after. Without such work,
/// it ends at once.
pub(crate) struct Work {
    pub(crate) stop: Stop,
}

static AT_WORK: AtomicUsize = AtomicUsize::new(0);

impl Work {
    pub(crate) fn begin() -> anyhow::Result<Self> {
        static STOP: Mutex<Option<Stop>> = Mutex::new(None);
        let mut known = STOP.lock().unwrap_or_else(PoisonError::into_inner);
        let stop = match &*known {
            Some(stop) => stop.clone(),
            None => known.insert(watched()?).clone(),
        };
        AT_WORK.fetch_add(1, Ordering::Relaxed);
        Ok(Work { stop })
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        AT_WORK.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A thread of its own waits for the signals.
fn watched() -> anyhow::Result<Stop> {
    let runtime = runtime()?;
    let stop = runtime.block_on(async { Stop::on_signals() })?;
    let watched = stop.clone();
    std::thread::spawn(move || {
        runtime.block_on(async {
            watched.wait().await;
            if AT_WORK.load(Ordering::Relaxed) > 0 {
                tokio::time::sleep(STOP_WITHIN).await;
            }
            std::process::exit(INTERRUPTED);
        });
    });
    Ok(stop)
}
