//! Measures the peak resident anonymous memory of a process, which counts against a memory limit
//! and cannot be reclaimed.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

const SAMPLE_EVERY: Duration = Duration::from_millis(5);

pub struct PeakMemory {
    stop: Sender<()>,
    sampler: JoinHandle<u64>,
}

impl PeakMemory {
    pub fn watch(pid: u32) -> Self {
        let (stop, stopped) = channel();
        let sampler = std::thread::spawn(move || {
            let (mut peak_kib, mut high_water_kib) = (0, 0);
            while let Some(kib) = sample_kib(pid, &mut high_water_kib) {
                peak_kib = peak_kib.max(kib);
                if stopped.recv_timeout(SAMPLE_EVERY) != Err(RecvTimeoutError::Timeout) {
                    break;
                }
            }
            peak_kib
        });
        PeakMemory { stop, sampler }
    }

    /// Stops watching, and returns the peak in MiB.
    pub fn finish_mib(self) -> f64 {
        drop(self.stop);
        self.sampler.join().unwrap() as f64 / 1024.0
    }
}

/// The kernel's high-water mark also has peaks between two samples. It includes the mapped pages of
/// the binary, which the kernel may reclaim later, so each mark is evaluated only when it is new.
/// Returns `None` when the process has ended.
fn sample_kib(pid: u32, last_mark: &mut u64) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let kib = |name: &str| {
        let value = status.lines().find_map(|line| line.strip_prefix(name))?;
        value.split_whitespace().next()?.parse::<u64>().ok()
    };
    let mark = kib("VmHWM:")?;
    if std::mem::replace(last_mark, mark) == mark {
        return kib("RssAnon:");
    }
    let earlier = mark.saturating_sub(kib("RssFile:")?);
    Some(earlier.max(kib("RssAnon:")?))
}
