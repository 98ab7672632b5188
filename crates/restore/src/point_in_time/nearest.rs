//! Suggests the nearest recovery points when the requested one is not restorable.

use crate::point_in_time::recovery_window::Span;
use crate::restore_point::Wanted;
use change_log::Mark;
use jiff::Timestamp;
use text::shell::ShellCommand;

/// Formats the nearest recovery points before and after `wanted` as command-line flags.
pub(super) fn nearest_text(spans: &[Span], wanted: Wanted) -> String {
    let [before, after] = nearest(spans, wanted);
    text_of_nearest(before, after)
}

fn nearest(spans: &[Span], wanted: Wanted) -> [Option<Mark>; 2] {
    let is_before = |mark: &Mark| match wanted {
        Wanted::Time(time) => mark.at <= time,
        Wanted::Revision(revision) => mark.revision <= revision,
    };
    let order = |mark: &Mark| match wanted {
        Wanted::Time(_) => (mark.at.as_second(), mark.revision),
        Wanted::Revision(_) => (mark.revision, 0),
    };
    let ends = || spans.iter().flat_map(|span| [span.from, span.to]);
    [
        ends().filter(is_before).max_by_key(order),
        ends().filter(|mark| !is_before(mark)).min_by_key(order),
    ]
}

pub(super) fn text_of(wanted: Wanted) -> String {
    match wanted {
        Wanted::Time(time) => format!("the state at {time:.0}"),
        Wanted::Revision(revision) => format!("revision {revision}"),
    }
}

fn text_of_nearest(before: Option<Mark>, after: Option<Mark>) -> String {
    let text = |mark: Mark| {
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
