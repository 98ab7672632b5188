//! Decides when an upload is due and when off-site backups are stale. Uploads have their own
//! schedule, usually less frequent than that of backups.

use crate::schedule::cron::Schedule;
use crate::schedule::freshness;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

/// How long a due upload waits for the backup that is due at the same time.
const MAX_WAIT_FOR_BACKUP: SignedDuration = SignedDuration::from_mins(10);
/// A timestamp further in the future than this is considered wrong.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_hours(1);

#[derive(Debug, Clone)]
pub struct ZonedSchedule {
    pub schedule: Schedule,
    pub zone: TimeZone,
}

/// Returns whether to upload the newest verified backup now. `newest` and `copied` are the start
/// times of that backup and of the last uploaded one.
#[must_use]
pub fn is_due(
    copies: &ZonedSchedule,
    newest: Timestamp,
    copied: Option<Timestamp>,
    now: Timestamp,
) -> bool {
    // Resume uploads immediately if the clock used to be ahead.
    let copied = copied.filter(|copied| copied.duration_since(now) <= MAX_CLOCK_SKEW);
    let Some(copied) = copied else { return true };
    let Some(due) = copies.schedule.last_due(now, &copies.zone) else {
        return false;
    };
    let has_waited = || {
        let before = |due: Timestamp| {
            let before = due.checked_sub(SignedDuration::from_secs(1)).ok()?;
            copies.schedule.last_due(before, &copies.zone)
        };
        // Uploads can be due so often that the matching backup is never ready in time.
        let is_late = before(due).and_then(before);
        now.duration_since(due) >= MAX_WAIT_FOR_BACKUP || is_late.is_some_and(|late| copied < late)
    };
    copied < due && newest > copied && (newest >= due || has_waited())
}

/// Returns when off-site backups become stale. `waits_since` is when the first backup after the
/// last upload was verified, if there is one.
#[must_use]
pub fn stale_at(
    copies: &ZonedSchedule,
    backups: Option<&ZonedSchedule>,
    copied_at: Timestamp,
    waits_since: Option<Timestamp>,
) -> Option<Timestamp> {
    let by =
        |times: &ZonedSchedule, since| freshness::stale_at(&times.schedule, &times.zone, since);
    match waits_since {
        Some(since) => by(copies, since.max(copied_at)),
        // The next upload needs a new backup first, and backups may be less frequent.
        None => by(copies, copied_at).max(backups.and_then(|backups| by(backups, copied_at))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(schedule: &str) -> ZonedSchedule {
        ZonedSchedule {
            schedule: Schedule::parse(schedule).unwrap(),
            zone: TimeZone::UTC,
        }
    }

    fn at(time: &str) -> Timestamp {
        format!("2026-11-22T{time}Z").parse().unwrap()
    }

    #[test]
    fn uploads_immediately_then_hourly() {
        let due = |newest, copied: Option<&str>, now| {
            is_due(&times("@hourly"), at(newest), copied.map(at), at(now))
        };
        assert!(due("02:35:01", None, "02:35:20"));
        assert!(!due("02:40:01", Some("02:35:01"), "02:41:00"));
        // The 03:00 backup is still running.
        assert!(!due("02:55:01", Some("02:35:01"), "03:00:05"));
        assert!(due("03:00:01", Some("02:35:01"), "03:00:20"));
        assert!(!due("03:05:01", Some("03:00:01"), "03:05:20"));
        // No backup was taken since 03:00, but an earlier one has not been uploaded.
        assert!(due("02:55:01", Some("02:35:01"), "03:10:00"));
        assert!(!due("02:55:01", Some("02:55:01"), "09:10:00"));
        // Several hourly uploads were missed.
        assert!(due("05:55:01", Some("02:35:01"), "06:00:05"));
        // The clock was ahead.
        assert!(due("03:05:01", Some("09:00:01"), "03:05:20"));
    }

    #[test]
    fn frequent_uploads_do_not_wait_for_late_backups() {
        let due = |newest, copied| {
            let copies = times("@every 2s");
            is_due(&copies, at(newest), Some(at(copied)), at("03:00:10"))
        };
        assert!(due("03:00:06", "03:00:03"));
        assert!(!due("03:00:09", "03:00:06"));
        assert!(!due("03:00:03", "03:00:03"));
    }

    #[test]
    fn stale_only_after_two_missed_uploads() {
        let daily = times("0 3 * * *");
        let stale = |copied, waits: Option<&str>| {
            stale_at(&times("@hourly"), Some(&daily), at(copied), waits.map(at))
        };
        assert_eq!(stale("03:01:00", Some("03:30:00")), Some(at("05:02:00")));
        let next_days = "2026-11-24T03:02:00Z".parse().unwrap();
        assert_eq!(stale("03:01:00", None), Some(next_days));
    }
}
