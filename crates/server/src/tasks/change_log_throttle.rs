//! Limits how often the change log takes a snapshot to catch up.

use std::time::{Duration, Instant};

/// Every five minutes, the API server compacts up to the revision from five minutes earlier
/// (kubernetes/apiserver: `pkg/storage/etcd3/compact.go`), so this interval misses nothing.
const MAX_INTERVAL: Duration = Duration::from_secs(4 * 60);
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// Catching up may take at most a tenth of the time.
const DUTY_CYCLE_DIVISOR: u32 = 10;

/// Allows the first snapshot immediately, then doubles the interval while more are needed in quick
/// succession.
#[derive(Default)]
pub(super) struct CatchUpLimit {
    /// When the last snapshot began, and the interval until the next one.
    last: Option<(Instant, Duration)>,
}

impl CatchUpLimit {
    /// Returns how long the next snapshot must wait.
    pub(super) fn delay(&self, now: Instant) -> Duration {
        let allowed_at = self
            .last
            .map_or(now, |(started, interval)| started + interval);
        allowed_at.saturating_duration_since(now)
    }

    /// Records an attempt, whether or not it succeeded.
    pub(super) fn record(&mut self, started: Instant, took: Duration) {
        // Back off only if this snapshot was needed soon after it was allowed.
        let repeated = self
            .last
            .filter(|(at, interval)| started < *at + 2 * *interval);
        let doubled = repeated.map_or(MIN_INTERVAL, |(_, interval)| 2 * interval);
        let interval = doubled.max(took * DUTY_CYCLE_DIVISOR).min(MAX_INTERVAL);
        self.last = Some((started, interval));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the seconds between snapshots that each take `took` and are always needed.
    fn intervals(took: Duration) -> Vec<u64> {
        let (mut limit, mut now) = (CatchUpLimit::default(), Instant::now());
        assert_eq!(limit.delay(now), Duration::ZERO);
        let mut next = || {
            limit.record(now, took);
            let interval = took + limit.delay(now + took);
            now += interval;
            interval.as_secs()
        };
        (0..10).map(|_| next()).collect()
    }

    #[test]
    fn repeated_snapshots_back_off_but_stay_within_the_compaction_interval() {
        assert_eq!(
            intervals(SECOND / 100),
            [1, 2, 4, 8, 16, 32, 64, 128, 240, 240]
        );
        assert_eq!(intervals(5 * SECOND)[..4], [50, 100, 200, 240]);
        assert_eq!(intervals(90 * SECOND), [240; 10]);
    }

    #[test]
    fn the_interval_resets_after_a_quiet_period() {
        let (mut limit, now) = (CatchUpLimit::default(), Instant::now());
        limit.record(now, 90 * SECOND);
        let later = now + 2 * MAX_INTERVAL;
        assert_eq!(limit.delay(later), Duration::ZERO);
        limit.record(later, SECOND / 100);
        assert_eq!(limit.delay(later), MIN_INTERVAL);
    }
}
