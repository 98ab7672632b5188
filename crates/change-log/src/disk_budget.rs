//! How much of the disk the log can have. This follows what the disk had over days, and not what is free at a moment: a backup that is being made
//! takes much space for some minutes, and other programs do so, too. That must not cost history.

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

/// The log has at most this part of what is free above the reserve, together with what it has.
const PART_OF_FREE: u64 = 10;
const MAX_BYTES: u64 = 4 << 30;
const DAY: SignedDuration = SignedDuration::from_hours(24);
/// Less space costs history if it lasts for more than two days.
const DAYS: usize = 3;

/// What the log could have by the space of this moment.
#[must_use]
pub fn limit_now(free_above_reserve_bytes: u64, own_bytes: u64) -> u64 {
    let usable = free_above_reserve_bytes.saturating_add(own_bytes);
    (usable / PART_OF_FREE).min(MAX_BYTES)
}

/// The highest limit of each of the last days.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// When the newest of these days began. It can begin at any hour.
    since: Timestamp,
    /// In bytes, the newest day first.
    highest: Vec<u64>,
}

impl Limits {
    /// Of a log that has no others yet: what it has was allowed until now, and it grows a little before more is known.
    #[must_use]
    pub fn first(own_bytes: u64) -> Self {
        Limits {
            since: Timestamp::UNIX_EPOCH,
            highest: vec![own_bytes.saturating_add(own_bytes / 8)],
        }
    }

    /// The same after a look at the disk. A clock that jumps forward costs a day of them, and one that is set back costs nothing.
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

    /// What the log can have, in bytes.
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
        // What was free above the reserve, and for how many hours.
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
        // It can go down again: a time of the far future does not stay.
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
