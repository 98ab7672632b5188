//! Runs disk operations on separate threads with a timeout, so that a hung disk never blocks the
//! code that reads from etcd, answers health checks or handles signals.
//!
//! A thread that is stuck in a system call cannot be killed. While one is stuck, new operations are
//! rejected, because they would hang too.

use crate::progress::{ProgressMonitor, SharedMonitor};
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// A disk that makes no progress for this long is considered hung.
pub const HANG_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, thiserror::Error)]
#[error(
    "the backup disk is not responding: no progress for {}s while {what}; check the disk \
     and the kernel log (dmesg)", .for_at_least.as_secs()
)]
pub struct DiskHangError {
    /// A description of the blocked operation.
    pub what: &'static str,
    /// Time without progress.
    pub for_at_least: Duration,
}

impl DiskHangError {
    /// Returns the error as it was first reported, so that repeats can be deduplicated.
    #[must_use]
    pub fn as_first_reported(&self) -> Self {
        DiskHangError {
            what: self.what,
            for_at_least: HANG_TIMEOUT,
        }
    }
}

/// Runs operations on a repository's disk and detects hangs.
#[derive(Debug, Clone, Default)]
pub struct DiskWatchdog {
    stuck: Arc<Mutex<Option<HungOperation>>>,
}

#[derive(Debug)]
struct HungOperation {
    what: &'static str,
    since: Instant,
    over: Arc<AtomicBool>,
}

/// A handle to a running disk operation.
pub struct DiskTask<T> {
    task: tokio::task::JoinHandle<T>,
    what: &'static str,
    over: Arc<AtomicBool>,
}

/// Marks an operation as finished on drop, even after a panic.
struct FinishGuard(Arc<AtomicBool>);

impl Drop for FinishGuard {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A monitor that counts progress updates and cancels the operation once its caller stops waiting.
struct HeartbeatMonitor {
    monitor: SharedMonitor,
    beats: AtomicU64,
    given_up: AtomicBool,
}

/// Cancels the operation on drop.
struct AbandonGuard(Arc<HeartbeatMonitor>);

impl Drop for AbandonGuard {
    fn drop(&mut self) {
        self.0.given_up.store(true, Ordering::Relaxed);
    }
}

impl ProgressMonitor for HeartbeatMonitor {
    fn step(&self, name: &'static str, total_bytes: u64) {
        self.beats.fetch_add(1, Ordering::Relaxed);
        self.monitor.step(name, total_bytes);
    }

    fn advance(&self, bytes: u64) -> ControlFlow<()> {
        self.beats.fetch_add(1, Ordering::Relaxed);
        if self.given_up.load(Ordering::Relaxed) {
            return ControlFlow::Break(());
        }
        self.monitor.advance(bytes)
    }
}

impl DiskWatchdog {
    /// Runs a short operation. Fails after [`HANG_TIMEOUT`], or at once if an earlier one is still
    /// hung.
    pub async fn run<T: Send + 'static>(
        &self,
        what: &'static str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, DiskHangError> {
        self.join(self.start(what, work)?).await
    }

    /// Runs a long operation. Fails after [`HANG_TIMEOUT`] without progress.
    pub async fn run_with_progress<T: Send + 'static>(
        &self,
        what: &'static str,
        monitor: &SharedMonitor,
        work: impl FnOnce(&SharedMonitor) -> T + Send + 'static,
    ) -> Result<T, DiskHangError> {
        let pulse = Arc::new(HeartbeatMonitor {
            monitor: monitor.clone(),
            beats: AtomicU64::new(0),
            given_up: AtomicBool::new(false),
        });
        let shared: SharedMonitor = pulse.clone();
        // This also cancels the operation if the future is dropped.
        let _given_up = AbandonGuard(pulse.clone());
        let mut working = self.start(what, move || work(&shared))?;
        let mut last = (0, Instant::now());
        loop {
            if let Ok(ended) = tokio::time::timeout(POLL_INTERVAL, &mut working.task).await {
                return Ok(unwrap_or_resume_panic(ended));
            }
            let beats = pulse.beats.load(Ordering::Relaxed);
            if beats != last.0 {
                last = (beats, Instant::now());
            }
            if last.1.elapsed() >= HANG_TIMEOUT {
                return Err(self.mark_hung(&working, HANG_TIMEOUT));
            }
        }
    }

    /// Starts an operation on a blocking thread, unless an earlier one is still hung.
    pub fn start<T: Send + 'static>(
        &self,
        what: &'static str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<DiskTask<T>, DiskHangError> {
        let mut stuck = self.stuck.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(before) = stuck.as_ref() {
            if !before.over.load(Ordering::Relaxed) {
                return Err(DiskHangError {
                    what: before.what,
                    for_at_least: before.since.elapsed(),
                });
            }
            *stuck = None;
        }
        let over = Arc::new(AtomicBool::new(false));
        let guard = FinishGuard(over.clone());
        let task = tokio::task::spawn_blocking(move || {
            let _guard = guard;
            work()
        });
        Ok(DiskTask { task, what, over })
    }

    /// Marks an operation as hung and returns the error to report.
    pub fn mark_hung<T>(&self, working: &DiskTask<T>, for_at_least: Duration) -> DiskHangError {
        let since = Instant::now();
        *self.stuck.lock().unwrap_or_else(PoisonError::into_inner) = Some(HungOperation {
            what: working.what,
            since: since.checked_sub(for_at_least).unwrap_or(since),
            over: working.over.clone(),
        });
        DiskHangError {
            what: working.what,
            for_at_least,
        }
    }

    /// Waits up to [`HANG_TIMEOUT`] for an operation to finish.
    pub async fn join<T>(&self, mut working: DiskTask<T>) -> Result<T, DiskHangError> {
        match tokio::time::timeout(HANG_TIMEOUT, &mut working.task).await {
            Ok(ended) => Ok(unwrap_or_resume_panic(ended)),
            Err(_) => Err(self.mark_hung(&working, HANG_TIMEOUT)),
        }
    }
}

/// Runs a short operation without an async runtime. Fails after [`HANG_TIMEOUT`].
pub fn run_without_runtime<T: Send + 'static>(
    what: &'static str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, DiskHangError> {
    let (done, ended) = std::sync::mpsc::channel();
    std::thread::spawn(move || done.send(catch_unwind(AssertUnwindSafe(work))));
    let result = ended
        .recv_timeout(HANG_TIMEOUT)
        .map_err(|_| DiskHangError {
            what,
            for_at_least: HANG_TIMEOUT,
        })?;
    Ok(result.unwrap_or_else(|panic| resume_unwind(panic)))
}

fn unwrap_or_resume_panic<T>(ended: Result<T, tokio::task::JoinError>) -> T {
    match ended {
        Ok(value) => value,
        // The task is never canceled, so this is a panic. Propagate it to the caller.
        Err(error) => resume_unwind(error.into_panic()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;

    #[test]
    #[should_panic(expected = "a bug")]
    fn a_panic_is_not_reported_as_a_hung_disk() {
        let _: Result<(), _> = run_without_runtime("reading", || panic!("a bug"));
    }

    #[tokio::test]
    async fn hung_operation_blocks_new_ones_until_it_finishes() {
        let disk = DiskWatchdog::default();
        assert_eq!(disk.run("a look", || 7).await.unwrap(), 7);
        let (let_go, waits) = channel::<()>();
        let working = disk.start("writing a file", move || waits.recv()).unwrap();
        // Simulate the timeout in `run`.
        let message = disk.mark_hung(&working, HANG_TIMEOUT).to_string();
        assert!(
            message.contains("no progress for 30s while writing a file"),
            "{message}"
        );
        let refused = disk.run("another write", || ()).await.unwrap_err();
        assert_eq!(refused.what, "writing a file");
        assert_eq!(refused.as_first_reported().to_string(), message);
        let_go.send(()).unwrap();
        working.task.await.unwrap().unwrap();
        disk.run("another write", || ()).await.unwrap();
    }
}
