//! Parses the logbook and folds it into daily summaries. Unreadable lines are skipped and counted.

use super::event::{BackupSuccessEvent, DAY_KIND, LogbookEvent, Timestamped};
use crate::logbook::daily_summary::{self, DailySummary};
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use serde::Deserialize;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// 13 months. Counts days that have entries instead of using the clock, which could be wrong.
pub const RETAINED_DAYS: usize = 366 + 31;
/// Today's lines are folded early once they exceed this size.
const MAX_TODAY_BYTES: usize = 256 << 10;
/// Longer lines are corrupt, and parsing them could exceed a pod's memory limit.
const MAX_LINE_BYTES: usize = 64 << 10;
/// A tail of this size contains all lines since the last summary.
pub const TAIL_BYTES: u64 = 2 * MAX_TODAY_BYTES as u64;

/// The state of the logbook that a writer needs for the next line.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LogbookTail {
    pub last_backup: Option<BackupSuccessEvent>,
    /// Whether today's resource sizes are recorded.
    pub has_sizes: bool,
    /// Whether a finished day is not yet summarized, or today's lines are too large.
    pub must_fold: bool,
    /// Whether the last line is incomplete.
    pub is_torn: bool,
}

#[derive(Clone, Copy)]
struct Line<'t> {
    text: &'t [u8],
    head: Option<(Date, LineKind)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum LineKind {
    Day,
    Backup,
    Sizes,
    Other,
}

#[derive(Deserialize)]
struct LineHeader<'h> {
    at: Timestamp,
    #[serde(borrow)]
    kind: Cow<'h, str>,
}

#[must_use]
pub fn utc_date(at: Timestamp) -> Date {
    at.to_zoned(TimeZone::UTC).date()
}

fn lines(text: &[u8]) -> impl DoubleEndedIterator<Item = Line<'_>> {
    let lines = text.split(|byte| *byte == b'\n');
    lines.filter(|line| !line.is_empty()).map(|text| {
        let fits = text.len() <= MAX_LINE_BYTES;
        let head: Option<LineHeader<'_>> =
            fits.then(|| serde_json::from_slice(text).ok()).flatten();
        let head = head.map(|head| {
            let kind = match &*head.kind {
                DAY_KIND => LineKind::Day,
                "backup" => LineKind::Backup,
                "sizes" => LineKind::Sizes,
                _ => LineKind::Other,
            };
            (utc_date(head.at), kind)
        });
        Line { text, head }
    })
}

/// Groups lines by day. An unreadable line belongs to the day of the preceding one.
fn by_day(text: &[u8], today: Date) -> BTreeMap<Date, Vec<Line<'_>>> {
    let mut days: BTreeMap<Date, Vec<Line<'_>>> = BTreeMap::new();
    let mut date = lines(text)
        .find_map(|line| line.head)
        .map_or(today, |(date, _)| date);
    for line in lines(text) {
        date = line.head.map_or(date, |(date, _)| date);
        days.entry(date).or_default().push(line);
    }
    days
}

fn summarize_day(lines: &[Line<'_>]) -> DailySummary {
    let mut day = DailySummary::default();
    for line in lines {
        let parse = |_| serde_json::from_slice(line.text).ok();
        match line.head.and_then(parse) {
            Some(object) => day.add(object),
            None => day.damaged_lines = day.damaged_lines.saturating_add(1),
        }
    }
    day
}

#[must_use]
pub fn daily_summaries(text: &[u8], today: Date) -> BTreeMap<Date, DailySummary> {
    let days = by_day(text, today).into_iter();
    days.map(|(date, lines)| (date, summarize_day(&lines)))
        .collect()
}

/// Replaces each finished day with its summary, and drops expired days.
#[must_use]
pub fn fold_days(text: &[u8], now: Timestamp) -> Vec<u8> {
    let today = utc_date(now);
    let mut days = by_day(text, today);
    while days.len() > RETAINED_DAYS {
        days.pop_first();
    }
    let today_lines = days.remove(&today).unwrap_or_default();
    let mut folded = Vec::new();
    for (date, lines) in days {
        fold_into(&mut folded, date, &lines);
    }
    // Today comes last, even after days that a wrong clock dated later.
    if bytes(&today_lines) > MAX_TODAY_BYTES {
        fold_into(&mut folded, today, &today_lines);
    } else {
        for line in today_lines {
            push(&mut folded, line.text);
        }
    }
    folded
}

fn bytes(lines: &[Line<'_>]) -> usize {
    lines.iter().map(|line| line.text.len() + 1).sum()
}

fn push(out: &mut Vec<u8>, line: &[u8]) {
    out.extend_from_slice(line);
    out.push(b'\n');
}

fn fold_into(out: &mut Vec<u8>, date: Date, lines: &[Line<'_>]) {
    match lines {
        // Keep a summary verbatim, to preserve fields from later versions.
        [line] if line.is(LineKind::Day) && line.text.len() < daily_summary::MAX_SUMMARY_BYTES => {
            push(out, line.text)
        }
        lines => {
            let start = date.to_zoned(TimeZone::UTC);
            let start = start.map_or(Timestamp::UNIX_EPOCH, |start| start.timestamp());
            out.extend(summarize_day(lines).into_line(start));
        }
    }
}

impl Line<'_> {
    fn is(&self, expected: LineKind) -> bool {
        self.head.is_some_and(|(_, kind)| kind == expected)
    }

    fn last_backup(&self) -> Option<BackupSuccessEvent> {
        if self.is(LineKind::Day) {
            let day: DailySummary = serde_json::from_slice(self.text).ok()?;
            return day.backups.last.map(|last| last.what);
        }
        if !self.is(LineKind::Backup) {
            return None;
        }
        let line: Timestamped<LogbookEvent> = serde_json::from_slice(self.text).ok()?;
        match line.what {
            LogbookEvent::Backup(backup) => Some(backup),
            _ => None,
        }
    }

    fn has_sizes(&self) -> bool {
        if !self.is(LineKind::Day) {
            return self.is(LineKind::Sizes);
        }
        let day: Option<DailySummary> = serde_json::from_slice(self.text).ok();
        day.is_some_and(|day| day.sizes.is_some())
    }
}

/// Parses the tail of a logbook. `text` is at least the last [`TAIL_BYTES`], and may start mid-line.
#[must_use]
pub fn parse_tail(text: &[u8], now: Timestamp) -> LogbookTail {
    let today = utc_date(now);
    let newest = || lines(text).rev();
    let since_day: Vec<_> = newest()
        .take_while(|line| !line.is(LineKind::Day))
        .collect();
    let last = newest().find_map(|line| line.head);
    let is_of_today = |line: &Line<'_>| line.head.is_some_and(|(date, _)| date == today);
    LogbookTail {
        last_backup: newest().find_map(|line| line.last_backup()),
        has_sizes: newest().any(|line| is_of_today(&line) && line.has_sizes()),
        must_fold: last.is_some_and(|(date, _)| date != today)
            || bytes(&since_day) > MAX_TODAY_BYTES,
        is_torn: text.last().is_some_and(|last| *last != b'\n'),
    }
}
