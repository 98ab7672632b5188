//! The file, as lines and as days. A line that cannot be read is skipped and counted.

use super::event::{At, Backup, DAY, Event};
use crate::logbook::daily_summary;
use crate::logbook::daily_summary::{Day, Object};
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use serde::Deserialize;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// So many days with lines stay: 13 months. The days that there are count, and not the clock: a wrong one would remove what is there.
pub const KEPT_DAYS: usize = 366 + 31;
/// The lines of today become one line already, if they have more bytes than this.
const MAX_TODAY_BYTES: usize = 256 << 10;
/// No line of ours is longer. A damaged one is not read: that could need more memory than a pod has.
const MAX_LINE_BYTES: usize = 64 << 10;
/// So much of the end of a file has a line of a day, or everything since.
pub const END_BYTES: u64 = 2 * MAX_TODAY_BYTES as u64;

/// What must be known to write the next line.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct End {
    pub last_backup: Option<Backup>,
    /// Whether the sizes of today are known.
    pub has_sizes: bool,
    /// Whether finished days must become one line each, or today has too many lines.
    pub must_fold: bool,
    /// Whether the last line was not written to its end.
    pub is_torn: bool,
}

#[derive(Clone, Copy)]
struct Line<'t> {
    text: &'t [u8],
    head: Option<(Date, Kind)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Day,
    Backup,
    Sizes,
    Other,
}

#[derive(Deserialize)]
struct Head<'h> {
    at: Timestamp,
    #[serde(borrow)]
    kind: Cow<'h, str>,
}

/// The day of a time, in UTC.
#[must_use]
pub fn date_of(at: Timestamp) -> Date {
    at.to_zoned(TimeZone::UTC).date()
}

fn lines(text: &[u8]) -> impl DoubleEndedIterator<Item = Line<'_>> {
    let lines = text.split(|byte| *byte == b'\n');
    lines.filter(|line| !line.is_empty()).map(|text| {
        let is_ours = text.len() <= MAX_LINE_BYTES;
        let head: Option<Head<'_>> = is_ours.then(|| serde_json::from_slice(text).ok()).flatten();
        let head = head.map(|head| {
            let kind = match &*head.kind {
                DAY => Kind::Day,
                "backup" => Kind::Backup,
                "sizes" => Kind::Sizes,
                _ => Kind::Other,
            };
            (date_of(head.at), kind)
        });
        Line { text, head }
    })
}

/// The lines of each day. A line that cannot be read belongs to the day of the line before it.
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

fn day_of(lines: &[Line<'_>]) -> Day {
    let mut day = Day::default();
    for line in lines {
        let object = line.head.and_then(|_| {
            let object: Result<Object, _> = serde_json::from_slice(line.text);
            object.ok()
        });
        match object {
            Some(object) => day.add(object),
            None => day.damaged_lines = day.damaged_lines.saturating_add(1),
        }
    }
    day
}

/// What happened, by day.
#[must_use]
pub fn days(text: &[u8], today: Date) -> BTreeMap<Date, Day> {
    let days = by_day(text, today).into_iter();
    days.map(|(date, lines)| (date, day_of(&lines))).collect()
}

/// The file with one line for each finished day, without days that are too old.
#[must_use]
pub fn folded(text: &[u8], now: Timestamp) -> Vec<u8> {
    let today = date_of(now);
    let mut days = by_day(text, today);
    while days.len() > KEPT_DAYS {
        days.pop_first();
    }
    let of_today = days.remove(&today).unwrap_or_default();
    let mut folded = Vec::new();
    for (date, lines) in days {
        fold_into(&mut folded, date, &lines);
    }
    // After all others, also after those that a wrong clock has dated later.
    if bytes(&of_today) > MAX_TODAY_BYTES {
        fold_into(&mut folded, today, &of_today);
    } else {
        for line in of_today {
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
        // It stays as it is, with all that a later version knows.
        [one] if one.is(Kind::Day) && one.text.len() < daily_summary::MAX_BYTES => {
            push(out, one.text)
        }
        lines => {
            let start = date.to_zoned(TimeZone::UTC);
            let start = start.map_or(Timestamp::UNIX_EPOCH, |start| start.timestamp());
            out.extend(day_of(lines).line(start));
        }
    }
}

impl Line<'_> {
    fn is(&self, wanted: Kind) -> bool {
        self.head.is_some_and(|(_, kind)| kind == wanted)
    }

    fn last_backup(&self) -> Option<Backup> {
        if self.is(Kind::Day) {
            let day: Day = serde_json::from_slice(self.text).ok()?;
            return day.backups.last.map(|last| last.what);
        }
        if !self.is(Kind::Backup) {
            return None;
        }
        match serde_json::from_slice(self.text).ok()? {
            At {
                what: Event::Backup(backup),
                ..
            } => Some(backup),
            _ => None,
        }
    }

    fn has_sizes(&self) -> bool {
        if !self.is(Kind::Day) {
            return self.is(Kind::Sizes);
        }
        let day: Option<Day> = serde_json::from_slice(self.text).ok();
        day.is_some_and(|day| day.sizes.is_some())
    }
}

/// What the end of a file says. `text` is at least its last [`END_BYTES`], and may begin within a line.
#[must_use]
pub fn end(text: &[u8], now: Timestamp) -> End {
    let today = date_of(now);
    let newest = || lines(text).rev();
    let since_day: Vec<_> = newest().take_while(|line| !line.is(Kind::Day)).collect();
    let last = newest().find_map(|line| line.head);
    let is_of_today = |line: &Line<'_>| line.head.is_some_and(|(date, _)| date == today);
    End {
        last_backup: newest().find_map(|line| line.last_backup()),
        has_sizes: newest().any(|line| is_of_today(&line) && line.has_sizes()),
        must_fold: last.is_some_and(|(date, _)| date != today)
            || bytes(&since_day) > MAX_TODAY_BYTES,
        is_torn: text.last().is_some_and(|last| *last != b'\n'),
    }
}
