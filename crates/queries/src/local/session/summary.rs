//! Summarizes the backups, the change log and the logbook of a backup directory.

use crate::browse::{LogSpan, NodeSummary};
use crate::error::Result;
use policy::metadata::Level;
use repository::directory::{Repository, RepositoryEntry};
use repository::logbook::file::Logbook;
use repository::logbook::{DailySummary, LogbookEvent, Timestamped};
use repository::timeline::Timeline;
use state_view::StateViewError;

const MAX_DAYS: usize = 30;

pub(super) fn read(repository: &Repository) -> Result<NodeSummary> {
    let entries = repository.history_entries()?;
    let timeline = Timeline::load(repository, &entries).map_err(StateViewError::from)?;
    let mut backups = entries.iter().filter_map(RepositoryEntry::metadata);
    let mut summary = NodeSummary {
        newest: backups
            .find(|backup| backup.verified.contains(&Level::Content))
            .cloned(),
        backups: timeline.backups().iter().map(|backup| backup.at).collect(),
        ..NodeSummary::default()
    };
    for (incarnation, names) in timeline.log_chunks() {
        let is_current = timeline.running_incarnation() == Some(incarnation);
        summary.spans.extend(names.iter().map(|name| LogSpan {
            incarnation: name.incarnation.number,
            is_current,
            after: name.after.last_complete_revision(),
            to: name.to.last_complete_revision(),
            since: name.since,
            until: name.until,
        }));
    }
    // The logbook only supplies charts, so the history stays available without it.
    let logbook = Logbook::for_repository(repository)
        .read()
        .unwrap_or_default();
    for line in logbook.rsplit(|byte| *byte == b'\n') {
        if let Ok(event) = serde_json::from_slice(line) {
            add_event(&mut summary, event);
        } else if let Ok(day) = serde_json::from_slice::<DailySummary>(line) {
            summary
                .sizes
                .extend(day.backups.last.map(|last| (last.at, last.what.bytes)));
            for event in day
                .events
                .into_iter()
                .flat_map(|event| serde_json::from_value(event.into()))
            {
                add_event(&mut summary, event);
            }
        }
        if summary.sizes.len() >= MAX_DAYS {
            break;
        }
    }
    summary.runs.reverse();
    summary.sizes.reverse();
    summary.drills.sort_by_key(|drill| drill.at);
    Ok(summary)
}

fn add_event(summary: &mut NodeSummary, Timestamped { at, what }: Timestamped<LogbookEvent>) {
    match what {
        LogbookEvent::Backup(_) => summary.runs.push((at, true)),
        LogbookEvent::Failure(_) => summary.runs.push((at, false)),
        LogbookEvent::Drill(what) => summary.drills.push(Timestamped { at, what }),
        _ => {}
    }
}
