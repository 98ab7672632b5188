//! Runs disk operations on separate threads with a timeout, so that a hung disk never blocks the
//! code that reads from etcd, answers health checks or handles signals.
//!
//! A thread that is stuck in a system call cannot be killed. While one is stuck, new operations are
//! rejected, because they would hang too.

use crate::progress::{Monitor, SharedMonitor};
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// A disk that makes no progress for this long is considered hung.
pub const HANGS_AFTER: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, thiserror::Error)]
#[error(
    "the backup disk is not responding: no progress for {}s while {what}; check the disk \
     and the kernel log (dmesg)", .for_at_least.as_secs()
)]
pub struct DiskHangs {
    /// A description of the blocked operation.
    pub what: &'static str,
    /// Time without progress.
    pub for_at_least: Duration,
}

impl DiskHangs {
    /// Returns the error as it was first reported, so that repeats can be deduplicated.
    #[must_use]
    pub fn at_first(&self) -> Self {
        DiskHangs {
            what: self.what,
            for_at_least: HANGS_AFTER,
        }
    }
}

/// Runs operations on a repository's disk and detects hangs.
#[derive(Debug, Clone, Default)]
pub struct Disk {
    stuck: Arc<Mutex<Option<Stuck>>>,
}

#[derive(Debug)]
struct Stuck {
    what: &'static str,
    since: Instant,
    over: Arc<AtomicBool>,
}

/// A handle to a running disk operation.
pub struct Working<T> {
    task: tokio::task::JoinHandle<T>,
    what: &'static str,
    over: Arc<AtomicBool>,
}

/// Marks an operation as finished on drop, even after a panic.
struct Over(Arc<AtomicBool>);

impl Drop for Over {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A monitor that counts progress updates and cancels the operation once its caller stops waiting.
struct Pulse {
    monitor: SharedMonitor,
    beats: AtomicU64,
    given_up: AtomicBool,
}

/// Cancels the operation on drop.
struct GivenUp(Arc<Pulse>);

impl Drop for GivenUp {
    fn drop(&mut self) {
        self.0.given_up.store(true, Ordering::Relaxed);
    }
}

impl Monitor for Pulse {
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

impl Disk {
    /// Runs a short operation. Fails after [`HANGS_AFTER`], or at once if an earlier one is still
    /// hung.
    pub async fn run<T: Send + 'static>(
        &self,
        what: &'static str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, DiskHangs> {
        let mut working = self.start(what, work)?;
        match tokio::time::timeout(HANGS_AFTER, &mut working.task).await {
            Ok(ended) => Ok(finished(ended)),
            Err(_) => Err(self.hangs(&working, HANGS_AFTER)),
        }
    }

    /// Runs a long operation. Fails after [`HANGS_AFTER`] without progress.
    pub async fn run_watched<T: Send + 'static>(
        &self,
        what: &'static str,
        monitor: &SharedMonitor,
        work: impl FnOnce(&SharedMonitor) -> T + Send + 'static,
    ) -> Result<T, DiskHangs> {
        let pulse = Arc::new(Pulse {
            monitor: monitor.clone(),
            beats: AtomicU64::new(0),
            given_up: AtomicBool::new(false),
        });
        let shared: SharedMonitor = pulse.clone();
        // This also cancels the operation if the future is dropped.
        let _given_up = GivenUp(pulse.clone());
        let mut working = self.start(what, move || work(&shared))?;
        let mut last = (0, Instant::now());
        loop {
            if let Ok(ended) = tokio::time::timeout(LOOK_EVERY, &mut working.task).await {
                return Ok(finished(ended));
            }
            let beats = pulse.beats.load(Ordering::Relaxed);
            if beats != last.0 {
                last = (beats, Instant::now());
            }
            if last.1.elapsed() >= HANGS_AFTER {
                return Err(self.hangs(&working, HANGS_AFTER));
            }
        }
    }

    /// Starts an operation on a blocking thread, unless an earlier one is still hung.
    pub fn start<T: Send + 'static>(
        &self,
        what: &'static str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<Working<T>, DiskHangs> {
        let mut stuck = self.stuck.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(before) = stuck.as_ref() {
            if !before.over.load(Ordering::Relaxed) {
                return Err(DiskHangs {
                    what: before.what,
                    for_at_least: before.since.elapsed(),
                });
            }
            *stuck = None;
        }
        let over = Arc::new(AtomicBool::new(false));
        let guard = Over(over.clone());
        let task = tokio::task::spawn_blocking(move || {
            let _guard = guard;
            work()
        });
        Ok(Working { task, what, over })
    }

    /// Marks an operation as hung and returns the error to report.
    pub fn hangs<T>(&self, working: &Working<T>, for_at_least: Duration) -> DiskHangs {
        let since = Instant::now();
        *self.stuck.lock().unwrap_or_else(PoisonError::into_inner) = Some(Stuck {
            what: working.what,
            since: since.checked_sub(for_at_least).unwrap_or(since),
            over: working.over.clone(),
        });
        DiskHangs {
            what: working.what,
            for_at_least,
        }
    }

    /// Waits up to [`HANGS_AFTER`] for an operation to finish.
    pub async fn end<T>(&self, mut working: Working<T>) -> Result<T, DiskHangs> {
        match tokio::time::timeout(HANGS_AFTER, &mut working.task).await {
            Ok(ended) => Ok(finished(ended)),
            Err(_) => Err(self.hangs(&working, HANGS_AFTER)),
        }
    }
}

/// Runs a short operation without an async runtime. Fails after [`HANGS_AFTER`].
pub fn run_without_runtime<T: Send + 'static>(
    what: &'static str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, DiskHangs> {
    let (done, ended) = std::sync::mpsc::channel();
    std::thread::spawn(move || done.send(catch_unwind(AssertUnwindSafe(work))));
    let result = ended.recv_timeout(HANGS_AFTER).map_err(|_| DiskHangs {
        what,
        for_at_least: HANGS_AFTER,
    })?;
    Ok(result.unwrap_or_else(|panic| resume_unwind(panic)))
}

fn finished<T>(ended: Result<T, tokio::task::JoinError>) -> T {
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
    async fn work_that_hangs_is_given_up_and_nothing_more_is_begun_until_it_is_over() {
        let disk = Disk::default();
        assert_eq!(disk.run("a look", || 7).await.unwrap(), 7);
        let (let_go, waits) = channel::<()>();
        let working = disk.start("writing a file", move || waits.recv()).unwrap();
        // Simulate the timeout in `run`.
        let message = disk.hangs(&working, HANGS_AFTER).to_string();
        assert!(
            message.contains("no progress for 30s while writing a file"),
            "{message}"
        );
        let refused = disk.run("another write", || ()).await.unwrap_err();
        assert_eq!(refused.what, "writing a file");
        assert_eq!(refused.at_first().to_string(), message);
        let_go.send(()).unwrap();
        working.task.await.unwrap().unwrap();
        disk.run("another write", || ()).await.unwrap();
    }
}
