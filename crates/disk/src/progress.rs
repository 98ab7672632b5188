//! Reports the progress of long-running operations, and cancels or throttles them.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Receives progress updates, for example to draw a progress bar.
pub trait ProgressMonitor {
    /// Starts a step that will process `total_bytes`.
    fn step(&self, name: &'static str, total_bytes: u64);

    /// Reports that `bytes` more were processed. Returns `Break` to cancel the operation.
    fn advance(&self, bytes: u64) -> ControlFlow<()>;

    /// Clears any progress display before the result is printed.
    fn finish(&self) {}

    /// Returns whether the operation may share a disk with a running etcd, whose fsync calls would
    /// have to wait for large writes.
    fn is_background(&self) -> bool {
        false
    }
}

pub type SharedMonitor = Arc<dyn ProgressMonitor + Send + Sync>;

pub struct NoopMonitor;

impl ProgressMonitor for NoopMonitor {
    fn step(&self, _: &'static str, _: u64) {}

    fn advance(&self, _: u64) -> ControlFlow<()> {
        ControlFlow::Continue(())
    }
}

/// A monitor that throttles an operation by blocking in `advance`. Slow periods earn no credit for
/// later bursts.
pub struct RateLimitingMonitor {
    monitor: SharedMonitor,
    max_bytes_per_s: Option<u64>,
    /// The earliest time at which the bytes reported so far may be complete.
    due: Mutex<Instant>,
}

impl RateLimitingMonitor {
    #[must_use]
    pub fn new(monitor: SharedMonitor, max_bytes_per_s: Option<u64>) -> Self {
        RateLimitingMonitor {
            monitor,
            max_bytes_per_s,
            due: Mutex::new(Instant::now()),
        }
    }
}

impl ProgressMonitor for RateLimitingMonitor {
    fn is_background(&self) -> bool {
        true
    }

    fn step(&self, name: &'static str, total_bytes: u64) {
        self.monitor.step(name, total_bytes);
    }

    fn advance(&self, bytes: u64) -> ControlFlow<()> {
        if let Some(limit) = self.max_bytes_per_s {
            let duration = Duration::from_secs_f64(bytes as f64 / limit.max(1) as f64);
            let due = {
                let mut due = self.due.lock().unwrap_or_else(PoisonError::into_inner);
                *due = (*due).max(Instant::now()) + duration;
                *due
            };
            // Sleep in short intervals to notice cancellation.
            while let Some(rest) = due.checked_duration_since(Instant::now())
                && self.monitor.advance(0).is_continue()
                && !rest.is_zero()
            {
                std::thread::sleep(rest.min(Duration::from_millis(100)));
            }
        }
        self.monitor.advance(bytes)
    }
}

/// Runs `other` on a separate thread, concurrently with `work`. Only `work` reports progress, but
/// cancellation stops both.
pub fn run_concurrently<O: Send, W>(
    monitor: &dyn ProgressMonitor,
    other: impl FnOnce(&mut dyn FnMut(u64) -> ControlFlow<()>) -> O + Send,
    work: impl FnOnce(&dyn ProgressMonitor) -> W,
) -> (O, W) {
    const POLL_INTERVAL: Duration = Duration::from_millis(10);
    let is_stopped = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            other(&mut |_| {
                if is_stopped.load(Ordering::Relaxed) {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            })
        });
        let result = work(&CancelForwarder(monitor, &is_stopped));
        while !thread.is_finished() {
            if monitor.advance(0).is_break() {
                is_stopped.store(true, Ordering::Relaxed);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        match thread.join() {
            Ok(other) => (other, result),
            Err(panic) => std::panic::resume_unwind(panic),
        }
    })
}

/// A monitor that forwards cancellation to another thread.
struct CancelForwarder<'m>(&'m dyn ProgressMonitor, &'m AtomicBool);

impl ProgressMonitor for CancelForwarder<'_> {
    fn step(&self, name: &'static str, total_bytes: u64) {
        self.0.step(name, total_bytes);
    }

    fn advance(&self, bytes: u64) -> ControlFlow<()> {
        let next = self.0.advance(bytes);
        if next.is_break() {
            self.1.store(true, Ordering::Relaxed);
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttle_allows_no_burst_after_pause() {
        const MIB: u64 = 1 << 20;
        let limited = RateLimitingMonitor::new(Arc::new(NoopMonitor), Some(100 * MIB));
        for _ in 0..2 {
            let start = Instant::now();
            for _ in 0..10 {
                assert!(limited.advance(MIB).is_continue());
            }
            assert!(start.elapsed() >= Duration::from_millis(99));
            std::thread::sleep(Duration::from_millis(150));
        }
    }
}
