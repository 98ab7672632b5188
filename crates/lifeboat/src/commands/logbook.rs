//! Implements `etcd-lifeboat logbook`.

use crate::cli::exit_code;
use crate::cli::output::{self, Format, or_dash};
use jiff::civil::Date;
use jiff::{Timestamp, Zoned};
use policy::time_parser::parse_time;
use repository::directory::{DEFAULT_ROOT, Repository};
use repository::logbook::daily_summary::RawLogbookLine;
use repository::logbook::event::{NewIncarnationCause, RestoreEvent};
use repository::logbook::file::Logbook;
use repository::logbook::format::{daily_summaries, utc_date};
use repository::logbook::{DailySummary, LogbookEvent, Timestamped};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::PathBuf;
use text::escape::{counted, json_line};

/// Show a daily summary of backup and etcd activity on this node
///
/// The summary includes backups, failures, off-site uploads, database size, restores, drills and
/// version changes for the last 13 months. Dates are in UTC, and the most recent day is listed
/// first.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat logbook
  etcd-lifeboat logbook --since 31d
  etcd-lifeboat logbook --output json")]
pub(crate) struct Args {
    /// Show only entries since this time, such as 31d (31 days ago), yesterday or 2026-11-22
    #[arg(long, value_name = "WHEN")]
    since: Option<String>,
    /// Backup directory
    #[arg(long = "backup-dir", alias = "backup-path", value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: PathBuf,
    /// Output format; json prints one object per line
    #[arg(short, long, value_enum, default_value = "table")]
    output: Format,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let since = match &args.since {
        Some(text) => parse_time(text, &Zoned::now())?,
        None => Timestamp::MIN,
    };
    let repository = Repository::open_as_owner(&args.backup_path)?;
    let text = Logbook::for_repository(&repository).read()?;
    let days = daily_summaries(&text, utc_date(Timestamp::now()));
    output::print(&match args.output {
        Format::Json => format_json_lines(&text, since),
        Format::Table if days.is_empty() => {
            "The logbook is empty. The first entry will be written after the next backup.\n".into()
        }
        Format::Table => table(&days, utc_date(since)),
    });
    let damaged: u64 = days.values().map(|day| day.damaged_lines).sum();
    if damaged > 0 {
        output::note(&format!(
            "skipped {} in the logbook",
            counted(damaged, "unreadable line")
        ));
    }
    Ok(exit_code::SUCCESS)
}

/// Returns the parsable entries from `since` on. A daily summary matches by date alone.
fn format_json_lines(text: &[u8], since: Timestamp) -> String {
    let mut shown = String::new();
    for line in text.split(|byte| *byte == b'\n') {
        let Ok(line) = serde_json::from_slice::<RawLogbookLine>(line) else {
            continue;
        };
        let at = line.get("at").and_then(Value::as_str);
        let at: Option<Timestamp> = at.and_then(|at| at.parse().ok());
        let is_day = line.get("kind").is_some_and(|kind| kind == "day");
        let in_range = |at| at >= since || is_day && utc_date(at) >= utc_date(since);
        if at.is_some_and(in_range)
            && let Ok(line) = json_line(&line)
        {
            shown += &line;
            shown.push('\n');
        }
    }
    shown
}

fn table(days: &BTreeMap<Date, DailySummary>, since: Date) -> String {
    let mut rows = Vec::new();
    let mut before: Option<u64> = None;
    for (date, day) in days {
        let bytes = day.backups.last.as_ref().map(|last| last.what.bytes);
        let growth = before.zip(bytes).map(|(before, now)| growth(before, now));
        before = bytes.or(before);
        if *date < since {
            continue;
        }
        rows.push([
            date.to_string(),
            day.backups.count.to_string(),
            day.failures.count.to_string(),
            day.copies.count.to_string(),
            or_dash(bytes.map(output::size)),
            or_dash(growth),
            output::one_line(&describe_day(day).join("; ")),
        ]);
    }
    rows.reverse();
    let header = [
        "DAY", "BACKUPS", "FAILED", "UPLOADS", "SIZE", "GROWTH", "EVENTS",
    ];
    output::table(header, rows)
}

fn growth(before: u64, now: u64) -> String {
    match now.checked_sub(before) {
        Some(0) => "0".into(),
        Some(more) => format!("+{}", output::size(more)),
        None => format!("-{}", output::size(before - now)),
    }
}

fn describe_day(day: &DailySummary) -> Vec<String> {
    let mut all: Vec<String> = day.events.iter().map(describe_event).collect();
    if day.more_events > 0 {
        all.push(counted(day.more_events, "more event"));
    }
    let reasons = day.failures.reasons.iter();
    let reasons: Vec<_> = reasons
        .map(|(reason, count)| format!("{reason} {count}×"))
        .collect();
    if !reasons.is_empty() {
        all.push(format!("failed backups: {}", reasons.join(", ")));
    }
    if day.copies.failures > 0 {
        all.push(format!("failed uploads: {}", day.copies.failures));
    }
    all
}

fn describe_event(line: &RawLogbookLine) -> String {
    let parsed = Timestamped::<LogbookEvent>::deserialize(&Value::Object(line.clone()));
    match parsed.map(|line| line.what) {
        Ok(LogbookEvent::Version(version)) => {
            format!(
                "{} changed from {} to {}",
                version.of, version.from, version.to
            )
        }
        Ok(LogbookEvent::Life(event)) => {
            let cause = match event.because {
                NewIncarnationCause::OtherCluster => "cluster ID changed",
                NewIncarnationCause::RevisionFell => "revision decreased",
                NewIncarnationCause::OtherData => "data diverged",
            };
            format!("etcd was reset or restored ({cause})")
        }
        Ok(LogbookEvent::Drill(drill)) => format!("drill {drill}"),
        Ok(LogbookEvent::Restore(restore)) => describe_restore(&restore),
        // The event was written by a newer version.
        _ => {
            let kind = line.get("kind").and_then(Value::as_str);
            kind.unwrap_or_default().into()
        }
    }
}

fn describe_restore(restore: &RestoreEvent) -> String {
    let mut text = restore.operation.clone();
    if restore.undone {
        text += " undone";
    }
    if let Some(from) = &restore.from {
        text += &format!(" from {from}");
    }
    if let Some(dir) = &restore.data_dir {
        text += &format!(" to {dir}");
    }
    text
}
