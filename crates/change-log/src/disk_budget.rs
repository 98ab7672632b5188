//! Decides how much disk space the log may use. The budget follows the free space over several
//! days, so that a brief shortage, caused by a backup run or another program, does not cost
//! history.

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

/// The log may use a tenth of the free space above the reserve, counting its own size as free.
const PART_OF_FREE: u64 = 10;
const MAX_BYTES: u64 = 4 << 30;
const DAY: SignedDuration = SignedDuration::from_hours(24);
/// A shortage costs history only if it lasts more than two days.
const DAYS: usize = 3;

/// Returns the budget that the current free space alone would allow.
#[must_use]
pub fn limit_now(free_above_reserve_bytes: u64, own_bytes: u64) -> u64 {
    let usable = free_above_reserve_bytes.saturating_add(own_bytes);
    (usable / PART_OF_FREE).min(MAX_BYTES)
}

/// The log's disk budget, tracked as the highest limit on each of the last few days.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The start of the newest day, which can be at any hour.
    since: Timestamp,
    /// In bytes, the newest day first.
    highest: Vec<u64>,
}

impl Limits {
    /// Creates the initial budget, which allows the log's current size plus a little growth.
    #[must_use]
    pub fn first(own_bytes: u64) -> Self {
        Limits {
            since: Timestamp::UNIX_EPOCH,
            highest: vec![own_bytes.saturating_add(own_bytes / 8)],
        }
    }

    /// Returns the budget updated with a new sample. A forward clock jump drops one day of samples,
    /// and a backward jump drops none.
    #[must_use]
    pub fn seen(&self, at: Timestamp, limit_now: u64) -> Self {
        let mut seen = self.clone();
        let age = at.duration_since(self.since);
        if age >= DAY {
            seen.highest.insert(0, limit_now);
            seen.highest.truncate(DAYS);
        } else if let Some(newest) = seen.highest.first_mut() {
            *newest = limit_now.max(*newest);
        }
        if age.abs() >= DAY {
            seen.since = at;
        }
        seen
    }

    #[must_use]
    pub fn max_bytes(&self) -> u64 {
        let highest = self.highest.iter().copied().max();
        highest.unwrap_or_default().min(MAX_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn hour(hour: i64) -> Timestamp {
        Timestamp::from_second(1_800_000_000 + hour * 3600).unwrap()
    }

    #[test]
    fn a_shortage_of_a_day_costs_no_history_and_one_that_lasts_does() {
        // The length of the shortage in hours, and the expected budget in MiB.
        for (shortage_h, wanted) in [(0, 100), (1, 100), (24, 100), (47, 100), (72, 1)] {
            let mut limits = Limits::first(0);
            for at in 0..30 {
                limits = limits.seen(hour(at), limit_now(1000 * MIB, 0));
            }
            for at in 30..30 + shortage_h {
                limits = limits.seen(hour(at), limit_now(9 * MIB, MIB));
            }
            assert_eq!(limits.max_bytes(), wanted * MIB, "{shortage_h}");
        }
    }

    #[test]
    fn the_first_look_at_a_full_disk_costs_nothing_of_an_older_log() {
        let limits = Limits::first(80 * MIB).seen(hour(0), limit_now(0, 80 * MIB));
        assert_eq!(limits.max_bytes(), 90 * MIB);
    }

    #[test]
    fn a_clock_that_jumps_costs_no_history() {
        let mut limits = Limits::first(0).seen(hour(0), 100 * MIB);
        for at in [24 * 365, 0, 1, 2] {
            limits = limits.seen(hour(at), MIB);
        }
        assert_eq!(limits.max_bytes(), 100 * MIB);
        // The budget can still shrink, because a far-future timestamp does not persist.
        for at in 3..80 {
            limits = limits.seen(hour(at), MIB);
        }
        assert_eq!(limits.max_bytes(), MIB);
    }

    #[test]
    fn no_file_can_say_that_the_log_may_have_more_than_ever() {
        let json = format!(
            r#"{{"since":"2026-11-22T00:00:00Z","highest":[{}]}}"#,
            u64::MAX
        );
        let limits: Limits = serde_json::from_str(&json).unwrap();
        assert_eq!(limits.seen(hour(0), 0).max_bytes(), MAX_BYTES);
    }
}
