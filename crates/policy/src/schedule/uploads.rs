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

/// Returns whether to upload the newest verified backup now. `newest` and `uploaded` are the start
/// times of that backup and of the last uploaded one.
pub fn is_due(
    uploads: &ZonedSchedule,
    newest: Timestamp,
    uploaded: Option<Timestamp>,
    now: Timestamp,
) -> bool {
    // Resume uploads immediately if the clock used to be ahead.
    let uploaded = uploaded.filter(|uploaded| uploaded.duration_since(now) <= MAX_CLOCK_SKEW);
    let Some(uploaded) = uploaded else {
        return true;
    };
    let Some(due) = uploads.schedule.last_due(now, &uploads.zone) else {
        return false;
    };
    let has_waited = || {
        let before = |due: Timestamp| {
            let before = due.checked_sub(SignedDuration::from_secs(1)).ok()?;
            uploads.schedule.last_due(before, &uploads.zone)
        };
        // Uploads can be due so often that the matching backup is never ready in time.
        let is_late = before(due).and_then(before);
        now.duration_since(due) >= MAX_WAIT_FOR_BACKUP
            || is_late.is_some_and(|late| uploaded < late)
    };
    uploaded < due && newest > uploaded && (newest >= due || has_waited())
}

/// Returns when off-site backups become stale. `waits_since` is when the first backup after the
/// last upload was verified, if there is one.
#[must_use]
pub fn stale_at(
    uploads: &ZonedSchedule,
    backups: Option<&ZonedSchedule>,
    uploaded_at: Timestamp,
    waits_since: Option<Timestamp>,
) -> Option<Timestamp> {
    let stale_by =
        |times: &ZonedSchedule, since| freshness::stale_at(&times.schedule, &times.zone, since);
    match waits_since {
        Some(since) => stale_by(uploads, since.max(uploaded_at)),
        // The next upload needs a new backup first, and backups may be less frequent.
        None => stale_by(uploads, uploaded_at)
            .max(backups.and_then(|backups| stale_by(backups, uploaded_at))),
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
        let due = |newest, uploaded: Option<&str>, now| {
            is_due(&times("@hourly"), at(newest), uploaded.map(at), at(now))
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
        let due = |newest, uploaded| {
            let uploads = times("@every 2s");
            is_due(&uploads, at(newest), Some(at(uploaded)), at("03:00:10"))
        };
        assert!(due("03:00:06", "03:00:03"));
        assert!(!due("03:00:09", "03:00:06"));
        assert!(!due("03:00:03", "03:00:03"));
    }

    #[test]
    fn stale_only_after_two_missed_uploads() {
        let daily = times("0 3 * * *");
        let stale = |uploaded, waits: Option<&str>| {
            stale_at(&times("@hourly"), Some(&daily), at(uploaded), waits.map(at))
        };
        assert_eq!(stale("03:01:00", Some("03:30:00")), Some(at("05:02:00")));
        let next_days = "2026-11-24T03:02:00Z".parse().unwrap();
        assert_eq!(stale("03:01:00", None), Some(next_days));
    }
}
