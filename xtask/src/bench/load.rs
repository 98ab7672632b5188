//! Writes to etcd during a benchmark, and measures the latency.

use super::filled::pod_key;
use super::report::PutLatencies;
use crate::dice::Dice;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use test_support::etcd_server::TestEtcd;

pub(super) fn print_latencies(name: &str, puts: PutLatencies) {
    println!(
        "| {name} | {} | {:.1} ms | {:.1} ms | {:.1} ms | {:.1} ms |",
        puts.number, puts.p50_ms, puts.p99_ms, puts.p999_ms, puts.worst_ms
    );
}

/// A client that writes continuously.
pub(super) struct Load {
    stop: Arc<AtomicBool>,
    took: Arc<Mutex<Vec<Duration>>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Load {
    /// Rewrites 1,000 small keys, like Leases. Given the number and size of the objects in the
    /// database, every tenth put replaces a random one.
    pub(super) fn start(server: &TestEtcd, puts_per_s: u32, objects: Option<(u64, usize)>) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let took = Arc::new(Mutex::new(Vec::new()));
        let (stopped, client, taking) = (stop.clone(), server.client(), took.clone());
        let thread = std::thread::spawn(move || {
            let (mut number, mut dice, began) = (0u32, Dice(1), Instant::now());
            while !stopped.load(Ordering::Relaxed) {
                let (key, bytes) = match objects.filter(|_| number % 10 == 0) {
                    Some((keys, bytes)) => (pod_key(dice.below(keys)), bytes),
                    None => (format!("/load/{}", number % 1000), 500),
                };
                let start = Instant::now();
                // Unlike `put`, this survives a timeout, which counts as a slow put.
                client.put_unless_full(key.as_bytes(), &number.to_le_bytes().repeat(bytes / 4));
                if let Ok(mut taking) = taking.lock() {
                    taking.push(start.elapsed());
                }
                number += 1;
                // A fixed total rate gives etcd the same work, whichever tool slows it down.
                std::thread::sleep(
                    (Duration::from_secs(1) * number / puts_per_s).saturating_sub(began.elapsed()),
                );
            }
        });
        Load {
            stop,
            took,
            thread: Some(thread),
        }
    }

    /// Returns the latency of each put since the last call.
    pub(super) fn latencies(&self) -> Vec<Duration> {
        let taken = self.took.lock().map(|mut took| std::mem::take(&mut *took));
        taken.unwrap_or_default()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
