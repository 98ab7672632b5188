//! Reports the recovery points in the `NodeBackup`, without writing to etcd on every advance.

use crate::state::recovery_points::{RecoveryPoints, WORST_AGE_PERIOD, WorstAge};
use cluster_api::recovery_point_status::{MeasuredRecoveryPoint, RecoveryPointStatus};
use jiff::Timestamp;

const MAX_PROBLEM_CHARS: usize = 1024;

pub(super) fn build(points: &RecoveryPoints, now: Timestamp) -> Option<RecoveryPointStatus> {
    let since = points
        .measured_since?
        .max(now.checked_sub(WORST_AGE_PERIOD).ok()?);
    let measured = |time: Option<Timestamp>, worst: &WorstAge| MeasuredRecoveryPoint {
        time: time.map(|time| format!("{time:.0}")),
        worst_age_seconds: worst.get(now).map(|age| age.as_secs_f64().ceil() as i64),
    };
    let shorten = |problem: &String| problem.chars().take(MAX_PROBLEM_CHARS).collect();
    let changes = points.changes.as_ref();
    Some(RecoveryPointStatus {
        measured_at: format!("{now:.0}"),
        worst_since: format!("{since:.0}"),
        local: measured(points.local, &points.worst_local),
        offsite: measured(points.offsite, &points.worst_offsite),
        window_seconds: points.window.map(|window| window.as_secs()),
        continuous: changes.is_some(),
        uploading: changes.is_some_and(|changes| changes.is_uploading),
        upload_problem: changes
            .and_then(|changes| changes.problem.as_ref())
            .map(shorten),
        heartbeat_problem: points.heartbeat.problem.as_ref().map(shorten),
    })
}

/// Returns whether the written status differs only in figures that can wait for the next refresh.
pub(super) fn is_recent(written: &RecoveryPointStatus, new: &RecoveryPointStatus) -> bool {
    let facts = |own: &RecoveryPointStatus| {
        let present = [
            &own.upload_problem,
            &own.heartbeat_problem,
            &own.local.time,
            &own.offsite.time,
        ];
        (own.continuous, own.uploading, present.map(Option::is_some))
    };
    let second =
        |own: &RecoveryPointStatus| own.measured_at.parse().map_or(0, Timestamp::as_second);
    facts(written) == facts(new) && (second(new) - second(written)).abs() < new.refresh_interval_s()
}
