//! Decides how much disk space the log may use. The budget follows the free space over several
//! days, so that a brief shortage, caused by a backup run or another program, does not cost
//! history.

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

/// Even on a crowded disk, the log may use a tenth of the free space above the reserve, counting its
/// own size as free.
const FREE_SPACE_DIVISOR: u64 = 10;
const MAX_BYTES: u64 = 4 << 30;
const DAY: SignedDuration = SignedDuration::from_hours(24);
/// A shortage costs history only if it lasts more than two days.
const TRACKED_DAYS: usize = 3;

/// Returns the budget that the current free space alone would allow. `share_bytes` is what the
/// backups leave to the log.
#[must_use]
pub fn budget_for_free_space(
    free_above_reserve_bytes: u64,
    log_bytes: u64,
    share_bytes: u64,
) -> u64 {
    let usable = free_above_reserve_bytes.saturating_add(log_bytes);
    (usable / FREE_SPACE_DIVISOR)
        .max(share_bytes)
        .min(MAX_BYTES)
}

/// The log's disk budget, tracked as the highest limit on each of the last few days.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollingDiskBudget {
    /// The start of the newest day, which can be at any hour.
    since: Timestamp,
    /// In bytes, the newest day first.
    highest: Vec<u64>,
}

impl RollingDiskBudget {
    /// Creates the initial budget, which allows the log's current size plus a little growth.
    #[must_use]
    pub fn new(log_bytes: u64) -> Self {
        RollingDiskBudget {
            since: Timestamp::UNIX_EPOCH,
            highest: vec![log_bytes.saturating_add(log_bytes / 8)],
        }
    }

    /// Returns the budget updated with a new sample. A forward clock jump drops one day of samples,
    /// and a backward jump drops none.
    #[must_use]
    pub fn with_sample(&self, at: Timestamp, limit_now: u64) -> Self {
        let mut updated = self.clone();
        let age = at.duration_since(self.since);
        if age >= DAY {
            updated.highest.insert(0, limit_now);
            updated.highest.truncate(TRACKED_DAYS);
        } else if let Some(newest) = updated.highest.first_mut() {
            *newest = limit_now.max(*newest);
        }
        if age.abs() >= DAY {
            updated.since = at;
        }
        updated
    }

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
    fn only_lasting_shortage_shrinks_budget() {
        // The length of the shortage in hours, and the expected budget in MiB.
        for (shortage_h, wanted) in [(0, 100), (1, 100), (24, 100), (47, 100), (72, 1)] {
            let mut limits = RollingDiskBudget::new(0);
            for at in 0..30 {
                limits = limits.with_sample(hour(at), budget_for_free_space(1000 * MIB, 0, 0));
            }
            for at in 30..30 + shortage_h {
                limits = limits.with_sample(hour(at), budget_for_free_space(9 * MIB, MIB, 0));
            }
            assert_eq!(limits.max_bytes(), wanted * MIB, "{shortage_h}");
        }
    }

    #[test]
    fn initial_budget_covers_existing_log() {
        let limits = RollingDiskBudget::new(80 * MIB)
            .with_sample(hour(0), budget_for_free_space(0, 80 * MIB, 0));
        assert_eq!(limits.max_bytes(), 90 * MIB);
    }

    #[test]
    fn clock_jump_does_not_shrink_budget() {
        let mut limits = RollingDiskBudget::new(0).with_sample(hour(0), 100 * MIB);
        for at in [24 * 365, 0, 1, 2] {
            limits = limits.with_sample(hour(at), MIB);
        }
        assert_eq!(limits.max_bytes(), 100 * MIB);
        // The budget can still shrink, because a far-future timestamp does not persist.
        for at in 3..80 {
            limits = limits.with_sample(hour(at), MIB);
        }
        assert_eq!(limits.max_bytes(), MIB);
    }

    #[test]
    fn stored_budget_is_capped() {
        let json = format!(
            r#"{{"since":"2026-11-22T00:00:00Z","highest":[{}]}}"#,
            u64::MAX
        );
        let limits: RollingDiskBudget = serde_json::from_str(&json).unwrap();
        assert_eq!(limits.with_sample(hour(0), 0).max_bytes(), MAX_BYTES);
    }
}
