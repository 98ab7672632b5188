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
    "the backup disk is not responding: no progress for {}s while {operation}; check the disk \
     and the kernel log (dmesg)", .stalled_for.as_secs()
)]
pub struct DiskHangError {
    /// A description of the blocked operation.
    pub operation: &'static str,
    /// Time without progress.
    pub stalled_for: Duration,
}

impl DiskHangError {
    /// Returns the error as it was first reported, so that repeats can be deduplicated.
    #[must_use]
    pub fn as_first_reported(&self) -> Self {
        DiskHangError {
            operation: self.operation,
            stalled_for: HANG_TIMEOUT,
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
    operation: &'static str,
    since: Instant,
    finished: Arc<AtomicBool>,
}

/// A handle to a running disk operation.
pub struct WatchedDiskTask<T> {
    task: tokio::task::JoinHandle<T>,
    operation: &'static str,
    finished: Arc<AtomicBool>,
}

/// Sets a flag on drop, even after a panic.
struct SetOnDrop(Arc<AtomicBool>);

impl Drop for SetOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A monitor that counts progress updates and cancels the operation once its caller stops waiting.
struct HeartbeatMonitor {
    monitor: SharedMonitor,
    beats: AtomicU64,
    abandoned: Arc<AtomicBool>,
}

impl ProgressMonitor for HeartbeatMonitor {
    fn step(&self, name: &'static str, total_bytes: u64) {
        self.beats.fetch_add(1, Ordering::Relaxed);
        self.monitor.step(name, total_bytes);
    }

    fn advance(&self, bytes: u64) -> ControlFlow<()> {
        self.beats.fetch_add(1, Ordering::Relaxed);
        if self.abandoned.load(Ordering::Relaxed) {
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
        operation: &'static str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, DiskHangError> {
        self.join(self.start(operation, work)?).await
    }

    /// Runs a long operation. Fails after [`HANG_TIMEOUT`] without progress.
    pub async fn run_with_progress<T: Send + 'static>(
        &self,
        operation: &'static str,
        monitor: &SharedMonitor,
        work: impl FnOnce(&SharedMonitor) -> T + Send + 'static,
    ) -> Result<T, DiskHangError> {
        let heartbeat = Arc::new(HeartbeatMonitor {
            monitor: monitor.clone(),
            beats: AtomicU64::new(0),
            abandoned: Arc::default(),
        });
        let shared: SharedMonitor = heartbeat.clone();
        // This also cancels the operation if the future is dropped.
        let _guard = SetOnDrop(heartbeat.abandoned.clone());
        let mut running = self.start(operation, move || work(&shared))?;
        let mut last = (0, Instant::now());
        loop {
            if let Ok(joined) = tokio::time::timeout(POLL_INTERVAL, &mut running.task).await {
                return Ok(unwrap_or_resume_panic(joined));
            }
            let beats = heartbeat.beats.load(Ordering::Relaxed);
            if beats != last.0 {
                last = (beats, Instant::now());
            }
            if last.1.elapsed() >= HANG_TIMEOUT {
                return Err(self.mark_hung(&running, HANG_TIMEOUT));
            }
        }
    }

    /// Starts an operation on a blocking thread, unless an earlier one is still hung.
    pub fn start<T: Send + 'static>(
        &self,
        operation: &'static str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<WatchedDiskTask<T>, DiskHangError> {
        let mut stuck = self.stuck.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(hung) = stuck.as_ref() {
            if !hung.finished.load(Ordering::Relaxed) {
                return Err(DiskHangError {
                    operation: hung.operation,
                    stalled_for: hung.since.elapsed(),
                });
            }
            *stuck = None;
        }
        let finished = Arc::new(AtomicBool::new(false));
        let guard = SetOnDrop(finished.clone());
        let task = tokio::task::spawn_blocking(move || {
            let _guard = guard;
            work()
        });
        Ok(WatchedDiskTask {
            task,
            operation,
            finished,
        })
    }

    /// Marks an operation as hung and returns the error to report.
    pub fn mark_hung<T>(
        &self,
        running: &WatchedDiskTask<T>,
        stalled_for: Duration,
    ) -> DiskHangError {
        let since = Instant::now();
        *self.stuck.lock().unwrap_or_else(PoisonError::into_inner) = Some(HungOperation {
            operation: running.operation,
            since: since.checked_sub(stalled_for).unwrap_or(since),
            finished: running.finished.clone(),
        });
        DiskHangError {
            operation: running.operation,
            stalled_for,
        }
    }

    /// Waits up to [`HANG_TIMEOUT`] for an operation to finish.
    pub async fn join<T>(&self, mut running: WatchedDiskTask<T>) -> Result<T, DiskHangError> {
        match tokio::time::timeout(HANG_TIMEOUT, &mut running.task).await {
            Ok(joined) => Ok(unwrap_or_resume_panic(joined)),
            Err(_) => Err(self.mark_hung(&running, HANG_TIMEOUT)),
        }
    }
}

/// Runs a short operation without an async runtime. Fails after [`HANG_TIMEOUT`].
pub fn run_without_runtime<T: Send + 'static>(
    operation: &'static str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, DiskHangError> {
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || sender.send(catch_unwind(AssertUnwindSafe(work))));
    let result = receiver
        .recv_timeout(HANG_TIMEOUT)
        .map_err(|_| DiskHangError {
            operation,
            stalled_for: HANG_TIMEOUT,
        })?;
    Ok(result.unwrap_or_else(|panic| resume_unwind(panic)))
}

fn unwrap_or_resume_panic<T>(joined: Result<T, tokio::task::JoinError>) -> T {
    // The task is never canceled, so an error is a panic. Propagate it to the caller.
    joined.unwrap_or_else(|error| resume_unwind(error.into_panic()))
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
        let running = disk.start("writing a file", move || waits.recv()).unwrap();
        // Simulate the timeout in `run`.
        let message = disk.mark_hung(&running, HANG_TIMEOUT).to_string();
        assert!(
            message.contains("no progress for 30s while writing a file"),
            "{message}"
        );
        let refused = disk.run("another write", || ()).await.unwrap_err();
        assert_eq!(refused.operation, "writing a file");
        assert_eq!(refused.as_first_reported().to_string(), message);
        let_go.send(()).unwrap();
        running.task.await.unwrap().unwrap();
        disk.run("another write", || ()).await.unwrap();
    }
}
