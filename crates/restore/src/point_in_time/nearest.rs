//! Suggests the nearest recovery points when the requested one is not restorable.

use crate::point_in_time::recovery_window::RestorableRange;
use crate::restore_point::RecoveryTarget;
use change_log::RevisionMark;
use jiff::Timestamp;
use text::shell::ShellCommand;

/// Formats the nearest recovery points before and after `wanted` as command-line flags.
pub(super) fn suggest_nearest_points(spans: &[RestorableRange], wanted: RecoveryTarget) -> String {
    let [before, after] = nearest(spans, wanted);
    format_suggestion(before, after)
}

fn nearest(spans: &[RestorableRange], wanted: RecoveryTarget) -> [Option<RevisionMark>; 2] {
    let is_before = |mark: &RevisionMark| match wanted {
        RecoveryTarget::Time(time) => mark.at <= time,
        RecoveryTarget::Revision(revision) => mark.revision <= revision,
    };
    let order = |mark: &RevisionMark| match wanted {
        RecoveryTarget::Time(_) => (mark.at.as_second(), mark.revision),
        RecoveryTarget::Revision(_) => (mark.revision, 0),
    };
    let ends = || spans.iter().flat_map(|span| [span.from, span.to]);
    [
        ends().filter(is_before).max_by_key(order),
        ends().filter(|mark| !is_before(mark)).min_by_key(order),
    ]
}

pub(super) fn describe_target(wanted: RecoveryTarget) -> String {
    match wanted {
        RecoveryTarget::Time(time) => format!("the state at {time:.0}"),
        RecoveryTarget::Revision(revision) => format!("revision {revision}"),
    }
}

fn format_suggestion(before: Option<RevisionMark>, after: Option<RevisionMark>) -> String {
    let text = |mark: RevisionMark| {
        let known = (mark.at != Timestamp::MIN).then(|| format!(" ({:.0})", mark.at));
        format!(
            "{}{}",
            ShellCommand::fragment().option("--at-revision", mark.revision),
            known.unwrap_or_default()
        )
    };
    match (before.map(text), after.map(text)) {
        (Some(before), Some(after)) => {
            format!("use one of the nearest recovery points: {before} or {after}")
        }
        (Some(before), None) => format!("use the most recent recovery point instead: {before}"),
        (None, Some(after)) => format!("use the earliest recovery point instead: {after}"),
        (None, None) => "there is no verified backup".into(),
    }
}
