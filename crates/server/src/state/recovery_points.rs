//! Holds the measured recovery points, for metrics, the `NodeBackup` and the heartbeat.

use super::inventory::RetainedBackup;
use crate::http::openmetrics::{MetricsWriter, flag, seconds};
use change_log::{Checkpoint, IncarnationId};
use jiff::{SignedDuration, Timestamp};
use policy::replacement::HexId;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

pub(crate) const WORST_AGE_PERIOD: SignedDuration = SignedDuration::from_hours(24);

/// How far the change log on disk is known to be complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogProgress {
    pub(crate) incarnation: IncarnationId,
    pub(crate) restore: Option<HexId>,
    pub(crate) watch_opened_at: Timestamp,
    /// While this stays the same, etcd has changed nothing but keys.
    pub(crate) keyless_entries: i64,
    /// `None` while the member has no quorum or is not being watched.
    pub(crate) checkpoint: Option<Checkpoint>,
}

/// The log's progress, with the backup that it rolls forward to its end, if there is one, and
/// the completion time of the newest backup that was considered.
pub(crate) type CheckedLog = (LogProgress, Option<RetainedBackup>, Option<Timestamp>);

/// Tracks the highest age of a recovery point. The age peaks just before each advance, so scrapes
/// would miss it.
#[derive(Debug, Clone, Default)]
pub(crate) struct WorstAge {
    point: Option<Timestamp>,
    /// Each peak is later and lower than the one before it.
    peaks: VecDeque<(Timestamp, SignedDuration)>,
}

impl WorstAge {
    /// Sets the recovery point. `None` suspends the measurement.
    pub(crate) fn track(&mut self, point: Option<Timestamp>, now: Timestamp) {
        if let Some(old) = std::mem::replace(&mut self.point, point) {
            let age = now.duration_since(old);
            self.peaks
                .retain(|(at, peak)| *peak > age && now.duration_since(*at) < WORST_AGE_PERIOD);
            self.peaks.push_back((now, age));
        }
    }

    pub(crate) fn get(&self, now: Timestamp) -> Option<SignedDuration> {
        let peak = self
            .peaks
            .iter()
            .find(|(at, _)| now.duration_since(*at) < WORST_AGE_PERIOD);
        peak.map(|(_, age)| *age)
            .max(self.point.map(|point| now.duration_since(point)))
    }
}

/// The state of continuous off-site backup.
#[derive(Debug, Clone, Default)]
pub(crate) struct ChangeUploads {
    pub(crate) interval: Duration,
    /// The off-site recovery point that also covers Events, Leases and status updates.
    pub(crate) complete: Option<Timestamp>,
    pub(crate) is_uploading: bool,
    /// Whether the newest backup has to be uploaded ahead of its schedule.
    pub(crate) needs_backup_upload: bool,
    pub(crate) problem: Option<String>,
    pub(crate) sent_objects: u64,
    pub(crate) sent_bytes: u64,
    pub(crate) failures: u64,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct HeartbeatState {
    pub(crate) successes: u64,
    pub(crate) failures: u64,
    pub(crate) problem: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct RecoveryPoints {
    /// The time of the first checkpoint. Nothing is known about the worst ages before it.
    pub(crate) measured_since: Option<Timestamp>,
    pub(crate) local: Option<Timestamp>,
    pub(crate) worst_local: WorstAge,
    /// How far before `local` every point in time can be restored.
    pub(crate) window: Option<SignedDuration>,
    pub(crate) offsite: Option<Timestamp>,
    pub(crate) worst_offsite: WorstAge,
    pub(crate) changes: Option<ChangeUploads>,
    pub(crate) heartbeat: HeartbeatState,
}

impl RecoveryPoints {
    pub(crate) fn encode(&self, has_offsite: bool, out: &mut MetricsWriter<'_>) -> fmt::Result {
        let offsite = has_offsite.then_some(("offsite", self.offsite, &self.worst_offsite));
        let both = || {
            [("local", self.local, &self.worst_local)]
                .into_iter()
                .chain(offsite)
        };
        let gauge =
            |location: &'static str, value: f64| ([("location", location)], ConstGauge::new(value));
        out.family(
            "recovery_point_timestamp_seconds",
            "Time up to which changes can be restored from this node's disk or uploads, or 0 if unknown",
            both().map(|(location, point, _)| gauge(location, point.map_or(0.0, seconds))),
        )?;
        out.family(
            "recovery_point_worst_age_seconds",
            "Highest age of the recovery point in the last 24 hours, or since the server started",
            both().filter_map(|(location, _, worst)| {
                Some(gauge(location, worst.get(Timestamp::now())?.as_secs_f64()))
            }),
        )?;
        out.gauge(
            "recovery_window_seconds",
            "Length of the unbroken period up to the local recovery point that can be restored",
            self.window.map(|window| window.as_secs_f64()),
        )?;
        let calls = (self.heartbeat.successes, self.heartbeat.failures);
        out.outcomes(
            "heartbeats",
            "Total number of requests to the heartbeat URL, by outcome",
            calls,
        )?;
        let Some(changes) = &self.changes else {
            return Ok(());
        };
        out.gauge(
            "offsite_changes_complete_timestamp_seconds",
            "Time up to which this node has uploaded all changes, including Events, Leases and \
             status updates, or 0 if unknown",
            Some(changes.complete.map_or(0.0, seconds)),
        )?;
        out.gauge(
            "offsite_changes_uploading",
            "Whether this node is currently responsible for uploading changes",
            flag(changes.is_uploading),
        )?;
        out.outcomes(
            "offsite_changes_uploads",
            "Total number of uploaded change objects and of failed attempts",
            (changes.sent_objects, changes.failures),
        )?;
        out.family(
            "offsite_changes_sent_bytes",
            "Total bytes of uploaded changes",
            [(
                [("location", "offsite")],
                ConstCounter::new(changes.sent_bytes),
            )],
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_age_includes_the_present_and_forgets_after_a_day() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let mut worst = WorstAge::default();
        for (point, now) in [(0, 1), (300, 302), (310, 311)] {
            worst.track(Some(at(point)), at(now));
        }
        assert_eq!(worst.get(at(312)).unwrap().as_secs(), 302);
        assert_eq!(worst.get(at(1310)).unwrap().as_secs(), 1000);
        worst.track(None, at(315));
        assert_eq!(worst.get(at(86_400 + 305)).unwrap().as_secs(), 11);
        assert_eq!(worst.get(at(90_000)), None);
    }
}
