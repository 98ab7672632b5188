//! Stops work after a signal.

use crate::BackupRunError;
use disk::progress::ProgressMonitor;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// How long a run has to end by itself after a signal. The next run removes what is left.
pub const STOP_WITHIN: Duration = Duration::from_secs(4);

/// Whether a signal to stop was received.
///
/// Each command that can be the first process of a container needs one: the kernel keeps signals from such a process unless it asks for
/// them, so without it the kubelet would wait for its whole grace period.
#[derive(Clone, Default)]
pub struct StopSignal {
    flag: Arc<AtomicBool>,
    notify: Arc<Notify>,
}

impl StopSignal {
    pub fn on_signals() -> std::io::Result<Self> {
        let stop = StopSignal::default();
        let shared = stop.clone();
        os::process::on_stop_signals(move || {
            shared.flag.store(true, Ordering::Relaxed);
            shared.notify.notify_waiters();
        })?;
        Ok(stop)
    }

    pub fn is_requested(&self) -> bool {
        self.flag.load(Ordering::Relaxed)
    }

    pub async fn wait(&self) {
        let notify = self.notify.notified();
        if !self.is_requested() {
            notify.await;
        }
    }

    /// Runs until the end, or until a signal to stop and a moment in which the run can end by itself.
    pub async fn run_until_stopped<T>(
        &self,
        run: impl Future<Output = Result<T, BackupRunError>>,
    ) -> Result<T, BackupRunError> {
        let stopped = async {
            self.wait().await;
            tokio::time::sleep(STOP_WITHIN).await;
        };
        tokio::select! {
            result = run => result,
            () = stopped => Err(BackupRunError::Stopped),
        }
    }

    /// Sleeps, but returns early when a signal to stop is received.
    pub async fn sleep(&self, duration: Duration) {
        tokio::select! {
            () = tokio::time::sleep(duration) => {}
            () = self.wait() => {}
        }
    }
}

/// Ends work after a signal to stop. Progress goes to the inner monitor.
pub struct StopSignalMonitor<M>(pub StopSignal, pub M);

impl<M: ProgressMonitor> ProgressMonitor for StopSignalMonitor<M> {
    fn step(&self, name: &'static str, total_bytes: u64) {
        self.1.step(name, total_bytes);
    }

    fn advance(&self, bytes: u64) -> ControlFlow<()> {
        if self.0.is_requested() {
            ControlFlow::Break(())
        } else {
            self.1.advance(bytes)
        }
    }
}
