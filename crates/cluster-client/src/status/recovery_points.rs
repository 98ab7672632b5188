//! Combines the nodes' measurements into the recovery points of the cluster.

use cluster_api::recovery_point_status::{MeasuredRecoveryPoint, RecoveryPointStatus};
use jiff::Timestamp;
use serde::Serialize;

/// The same limit as in the alert.
const MAX_CONTINUOUS_AGE_S: i64 = 5 * 60;
/// A node checks at least twice a minute whether its status needs refreshing.
const REFRESH_SLACK_S: i64 = 60;

/// How much a restore would lose. Scripts depend on its JSON format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RecoveryPointSummary {
    /// `local` or `offsite`.
    pub location: &'static str,
    /// The node with the best recovery point.
    pub node: String,
    /// The age at `measured_at`, or `None` if it is unknown.
    pub age_seconds: Option<i64>,
    pub measured_at: Timestamp,
    pub worst_age_seconds: Option<i64>,
    pub worst_since: Timestamp,
}

#[derive(Default)]
pub(super) struct RecoveryPointReport {
    pub(super) summaries: Vec<RecoveryPointSummary>,
    pub(super) problem: Option<String>,
    pub(super) warnings: Vec<String>,
}

pub(super) fn evaluate(
    nodes: &[(&str, &RecoveryPointStatus)],
    has_offsite: bool,
    now: Timestamp,
) -> RecoveryPointReport {
    let is_continuous = nodes.iter().any(|(_, status)| status.continuous);
    let mut report = RecoveryPointReport::default();
    let local = nodes
        .iter()
        .filter_map(|(node, own)| summarize(node, own, ("local", &own.local), now));
    let offsite = nodes
        .iter()
        .filter_map(|(node, own)| summarize(node, own, ("offsite", &own.offsite), now));
    let best = |all: &[RecoveryPointSummary]| {
        all.iter()
            .min_by_key(|own| own.age_seconds.unwrap_or(i64::MAX))
            .cloned()
    };
    report.summaries.extend(best(&local.collect::<Vec<_>>()));
    let offsite: Vec<_> = offsite.collect();
    if let Some(mut best) = best(&offsite).filter(|_| has_offsite) {
        // Each node has measured only the periods in which it was the uploader.
        let recent = nodes.iter().map(|(_, own)| own).filter(|own| {
            is_continuous
                && own
                    .measured_at
                    .parse()
                    .is_ok_and(|at: Timestamp| at > best.worst_since)
        });
        for own in recent.collect::<Vec<_>>() {
            best.worst_age_seconds = best.worst_age_seconds.max(own.offsite.worst_age_seconds);
            best.worst_since = best.worst_since.max(own.worst_since.parse().unwrap_or(now));
        }
        let behind_s = best
            .age_seconds
            .unwrap_or(now.duration_since(best.worst_since).as_secs());
        report.problem = (is_continuous && behind_s > MAX_CONTINUOUS_AGE_S).then(|| {
            "continuous off-site backup is more than 5 minutes behind; check the logs of the backup \
             server on the etcd leader's node".into()
        });
        report.summaries.push(best);
    }
    for (node, own) in nodes {
        report.warnings.extend(
            own.upload_problem
                .iter()
                .map(|problem| format!("{node}: cannot upload changes: {problem}")),
        );
        report.warnings.extend(
            own.heartbeat_problem
                .iter()
                .map(|problem| format!("{node}: {problem}")),
        );
    }
    report
}

fn is_live(status: &RecoveryPointStatus, now: Timestamp) -> bool {
    let age_s = |at| now.duration_since(at).as_secs();
    status
        .measured_at
        .parse()
        .is_ok_and(|at| age_s(at) <= status.refresh_interval_s() + REFRESH_SLACK_S)
}

fn summarize(
    node: &str,
    status: &RecoveryPointStatus,
    (location, point): (&'static str, &MeasuredRecoveryPoint),
    now: Timestamp,
) -> Option<RecoveryPointSummary> {
    // A server that has stopped reporting is not advancing its recovery point either. The same goes
    // for the off-site one between uploads.
    let advances = is_live(status, now) && (location == "local" || status.uploading);
    let measured_at = if advances {
        status.measured_at.parse().ok()?
    } else {
        now
    };
    let time = point.time.as_ref().and_then(|time| time.parse().ok());
    // Both times are truncated to the second.
    let age_seconds = time.map(|time| measured_at.duration_since(time).as_secs().max(0) + 1);
    Some(RecoveryPointSummary {
        location,
        node: node.into(),
        age_seconds,
        measured_at,
        worst_age_seconds: point.worst_age_seconds.max(age_seconds),
        worst_since: status.worst_since.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_recovery_point_of_a_silent_uploader_keeps_aging() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let node = |uploading, measured, point, worst| RecoveryPointStatus {
            measured_at: at(measured).to_string(),
            worst_since: at(0).to_string(),
            continuous: true,
            uploading,
            offsite: MeasuredRecoveryPoint {
                time: Some(at(point).to_string()),
                worst_age_seconds: Some(worst),
            },
            ..RecoveryPointStatus::default()
        };
        for (now, age, worst) in [(1030, 5, 40), (1400, 405, 405)] {
            let (leader, former) = (node(true, 1000, 996, 11), node(false, now, 10, 40));
            let report = evaluate(&[("a", &former), ("b", &leader)], true, at(now));
            let [local, offsite] = &report.summaries[..] else {
                panic!()
            };
            assert_eq!(local.age_seconds, None);
            assert_eq!(
                (offsite.age_seconds, offsite.worst_age_seconds),
                (Some(age), Some(worst))
            );
            assert_eq!(report.problem.is_some(), age > 300);
        }
    }
}
