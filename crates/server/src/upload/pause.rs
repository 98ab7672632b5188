//! Pauses an upload while a backup runs, because both read the same disk.
//!
//! The total pause is limited, or back-to-back backups of a large database would starve the upload.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Mutex;

const STEP: Duration = Duration::from_millis(50);
/// Five minutes, the default interval between backups.
const MAX_STEPS: u32 = 5 * 60 * 20;

/// The pause budget of one upload.
pub(super) struct UploadPause {
    /// Locked while a backup runs.
    write_lock: Arc<Mutex<()>>,
    steps_left: AtomicU32,
}

impl UploadPause {
    pub(super) fn new(write_lock: Arc<Mutex<()>>) -> Self {
        UploadPause {
            write_lock,
            steps_left: AtomicU32::new(MAX_STEPS),
        }
    }

    /// Blocks until no backup is running, the budget is exhausted or `must_end` returns true.
    pub(super) fn wait_unless(&self, must_end: impl Fn() -> bool) {
        let take_step = || {
            self.steps_left
                .fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1))
        };
        while !must_end() && self.write_lock.try_lock().is_err() && take_step().is_ok() {
            std::thread::sleep(STEP);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn continuous_backups_do_not_starve_upload() {
        let pause = UploadPause::new(Arc::default());
        pause.steps_left.store(3, Relaxed);
        pause.wait_unless(|| false);
        assert_eq!(pause.steps_left.load(Relaxed), 3);
        let _backup = pause.write_lock.try_lock().unwrap();
        for _ in 0..2 {
            pause.wait_unless(|| false);
            assert_eq!(pause.steps_left.load(Relaxed), 0);
        }
    }
}
