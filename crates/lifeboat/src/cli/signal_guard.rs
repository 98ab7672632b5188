//! Gives a command time to clean up after a signal.

use super::process_setup::runtime;
use backup::stop_signal::{STOP_WITHIN, StopSignal};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

/// The exit code that shells expect after an interrupt.
const INTERRUPTED: i32 = 130;

/// Delays exit after a signal so that its holder can clean up. The process still exits after
/// `STOP_WITHIN` in case the holder hangs, or immediately if no guard exists.
pub(crate) struct SignalGuard {
    pub(crate) stop: StopSignal,
}

static ACTIVE_GUARDS: AtomicUsize = AtomicUsize::new(0);

impl SignalGuard {
    pub(crate) fn new() -> anyhow::Result<Self> {
        static STOP: Mutex<Option<StopSignal>> = Mutex::new(None);
        let mut shared = STOP.lock().unwrap_or_else(PoisonError::into_inner);
        let stop = match &*shared {
            Some(stop) => stop.clone(),
            None => shared.insert(spawn_signal_watcher()?).clone(),
        };
        ACTIVE_GUARDS.fetch_add(1, Ordering::Relaxed);
        Ok(SignalGuard { stop })
    }
}

impl Drop for SignalGuard {
    fn drop(&mut self) {
        ACTIVE_GUARDS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Spawns a thread that waits for a signal and then exits the process.
fn spawn_signal_watcher() -> anyhow::Result<StopSignal> {
    let runtime = runtime()?;
    let stop = runtime.block_on(async { StopSignal::on_signals() })?;
    let watched = stop.clone();
    std::thread::spawn(move || {
        runtime.block_on(async {
            watched.wait().await;
            if ACTIVE_GUARDS.load(Ordering::Relaxed) > 0 {
                tokio::time::sleep(STOP_WITHIN).await;
            }
            std::process::exit(INTERRUPTED);
        });
    });
    Ok(stop)
}
