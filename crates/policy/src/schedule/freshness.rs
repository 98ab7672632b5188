//! Decides whether backups are stale, for the operator, `kubectl lifeboat status`, `/readyz` and
//! the backup server's metrics alike.

use crate::schedule::cron::Schedule;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use std::time::Duration;

/// A due run gets one schedule period, clamped to these limits, to wait for its slot and finish.
const MAX_GRACE: Duration = Duration::from_secs(120);
const MIN_GRACE: Duration = Duration::from_secs(10);

/// The freshness of backups. `until` is `None` if the schedule is not due again within five years.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    /// The newest verified backup is recent enough.
    Fresh { until: Option<Timestamp> },
    /// There is no verified backup yet, but none is overdue.
    Pending { until: Option<Timestamp> },
    /// Two runs were due and had time to finish, but there is no newer verified backup.
    Stale { since: Timestamp },
}

/// Evaluates freshness at `now`. `newest` is when the newest verified backup became known. Runs
/// before `covered_since` were not scheduled, so they cannot have been missed.
#[must_use]
pub fn evaluate_freshness(
    schedule: &Schedule,
    zone: &TimeZone,
    newest: Option<Timestamp>,
    covered_since: Timestamp,
    now: Timestamp,
) -> Freshness {
    let since = newest.map_or(covered_since, |newest| newest.max(covered_since));
    let until = stale_at(schedule, zone, since);
    if let Some(since) = until.filter(|until| *until <= now) {
        Freshness::Stale { since }
    } else if newest.is_some() {
        Freshness::Fresh { until }
    } else {
        Freshness::Pending { until }
    }
}

/// Returns when a backup from `since` becomes stale: after two more due times and a grace period.
#[must_use]
pub fn stale_at(schedule: &Schedule, zone: &TimeZone, since: Timestamp) -> Option<Timestamp> {
    let period = schedule.period(since, zone).unwrap_or(MAX_GRACE);
    let grace = period.clamp(MIN_GRACE, MAX_GRACE);
    let grace = SignedDuration::try_from(grace).ok()?;
    let second = schedule.second_due_after(since, zone)?;
    second.checked_add(grace).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    #[test]
    fn weekday_schedule_stays_fresh_over_weekend() {
        let schedule = Schedule::parse("0 3 * * MON-FRI").unwrap();
        let friday = at("2026-11-20T03:00:30Z");
        assert_eq!(
            stale_at(&schedule, &TimeZone::UTC, friday),
            Some(at("2026-11-24T03:02:00Z"))
        );
    }

    #[test]
    fn a_first_backup_is_pending_until_two_runs_were_missed() {
        let schedule = Schedule::parse("*/5 * * * *").unwrap();
        let started = at("2026-11-22T03:01:00Z");
        let judged = |now| evaluate_freshness(&schedule, &TimeZone::UTC, None, started, at(now));
        let since = at("2026-11-22T03:12:00Z");
        let until = Some(since);
        assert_eq!(judged("2026-11-22T03:11:59Z"), Freshness::Pending { until });
        assert_eq!(judged("2026-11-22T03:12:00Z"), Freshness::Stale { since });
    }
}
