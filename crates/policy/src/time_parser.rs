//! Parses absolute and relative times entered by the user.
//!
//! An absolute time is split into its day, time of day, offset and zone before any part is parsed,
//! because jiff's parsers for civil times accept an offset or a zone and then ignore it.

use crate::duration_parser::{DurationProblem, parse_span};
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{Timestamp, Zoned};

const BACKUP_NAME_FORMAT: &str = "%Y-%m-%d_%H%M%S";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a valid time; {problem}")]
pub struct ParseTimeError {
    text: String,
    problem: Problem,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum Problem {
    #[error(
        "use a format such as 1h (one hour ago), 14:30, \"yesterday 22:00\", \
         \"2026-12-20 22:00 UTC\" or 2026-12-20T22:00:00Z"
    )]
    Syntax,
    #[error(transparent)]
    Duration(DurationProblem),
    #[error(
        "the time zone is unknown or does not apply at that time. Use a 24-hour time with UTC, an \
         offset such as +02:00, or a name such as Europe/Berlin"
    )]
    Zone,
    #[error("it occurs twice because the clocks go back. Specify the offset {0} or {1}")]
    Repeated(Offset, Offset),
    #[error("it is skipped because the clocks go forward. Specify the offset {0} or {1}")]
    Skipped(Offset, Offset),
}

impl From<jiff::Error> for Problem {
    fn from(_: jiff::Error) -> Self {
        Problem::Syntax
    }
}

/// Parses `1h` (ago), `yesterday 22:00`, `2:30`, `2026-12-20 22:00`, RFC 3339, or a backup name.
/// The zone defaults to that of `now`. Future times are accepted, because this machine's clock may
/// be wrong.
pub fn parse_time(text: &str, now: &Zoned) -> Result<Timestamp, ParseTimeError> {
    let words: Vec<_> = text.split_whitespace().collect();
    try_parse(&words.join(" "), now).map_err(|problem| ParseTimeError {
        text: text.trim().into(),
        problem,
    })
}

fn try_parse(text: &str, now: &Zoned) -> Result<Timestamp, Problem> {
    let lower = text.to_ascii_lowercase();
    if lower == "now" {
        return Ok(now.timestamp());
    }
    if let Ok(time) = text.parse::<Timestamp>() {
        return Ok(time);
    }
    if let Ok(name) = DateTime::strptime(BACKUP_NAME_FORMAT, text) {
        return Ok(Offset::UTC.to_timestamp(name)?);
    }
    // `2:30:00` and `+1h` are valid durations, but do not mean "that long ago".
    if text.contains(char::is_alphabetic) && !text.starts_with('+') {
        let amount = text.get(..lower.trim_end_matches("ago").len());
        match parse_span(amount.unwrap_or(text)) {
            Ok(span) if span.is_positive() => return Ok(now.checked_sub(span)?.timestamp()),
            Ok(_) | Err(DurationProblem::Syntax) => {}
            Err(problem) => return Err(Problem::Duration(problem)),
        }
    }
    AbsoluteTime::parse(&lower)
        .ok_or(Problem::Syntax)?
        .resolve(now)
}

/// Parses `2:30`, `02:30:15.5` or `0230`, without an offset or a zone.
pub(crate) fn parse_time_of_day(text: &str) -> Option<Time> {
    let is_plain = text
        .chars()
        .all(|char| char.is_ascii_digit() || ":.,".contains(char));
    let padding = if text.find(':') == Some(1) { "0" } else { "" };
    format!("{padding}{text}").parse().ok().filter(|_| is_plain)
}

/// Parses `+02`, `+0200` or `+02:00`.
fn parse_offset(text: &str) -> Option<Offset> {
    let epoch: Timestamp = format!("1970-01-01T00:00{text}").parse().ok()?;
    let offset = Offset::from_seconds((-epoch.as_second()).try_into().ok()?);
    offset.ok().filter(|_| !text.contains('['))
}

/// Splits off a trailing `[zone]`, a last word that starts with a letter, or letters after a digit.
fn split_zone(text: &str) -> (&str, Option<&str>) {
    let bracketed = text.strip_suffix(']').and_then(|text| text.split_once('['));
    let is_name = |word: &str| word.starts_with(char::is_alphabetic) && !word.contains(':');
    let word = text.rsplit_once(' ').filter(|(_, word)| is_name(word));
    let attached = text.split_at_checked(text.trim_end_matches(char::is_alphabetic).len());
    let attached = attached.filter(|(rest, zone)| !rest.is_empty() && !zone.is_empty());
    match bracketed.or(word).or(attached) {
        Some((rest, zone)) => (rest.trim_end(), Some(zone)),
        None => (text, None),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Day {
    /// The day on which the time of day last occurred.
    MostRecent,
    Today,
    Yesterday,
    Date(Date),
}

struct AbsoluteTime<'t> {
    day: Day,
    time: Option<Time>,
    offset: Option<Offset>,
    zone: Option<&'t str>,
}

impl<'t> AbsoluteTime<'t> {
    fn parse(lower: &'t str) -> Option<Self> {
        let (text, zone) = split_zone(lower);
        let (day, rest) = match text.split_once(' ').unwrap_or((text, "")) {
            ("today", rest) => (Day::Today, rest),
            ("yesterday", rest) => (Day::Yesterday, rest),
            _ => {
                let (date, rest) = text.split_once([' ', 't']).unwrap_or((text, ""));
                match date.parse() {
                    Ok(day) if !date.contains('[') => (Day::Date(day), rest),
                    _ => (Day::MostRecent, text),
                }
            }
        };
        let (time, offset) = rest.split_at(rest.find(['+', '-']).unwrap_or(rest.len()));
        if day == Day::MostRecent && !time.contains(':') {
            return None;
        }
        let time = match rest {
            "" => None,
            _ => Some(parse_time_of_day(time.trim_start_matches('t').trim_end())?),
        };
        let offset = match offset {
            "" => None,
            _ => Some(parse_offset(offset)?),
        };
        Some(AbsoluteTime {
            day,
            time,
            offset,
            zone,
        })
    }

    fn resolve(&self, now: &Zoned) -> Result<Timestamp, Problem> {
        let (zone, abbreviation) = match (self.zone, self.offset) {
            (Some("utc" | "gmt" | "z"), _) => (TimeZone::UTC, None),
            (Some(name), _) if name.contains('/') => {
                (TimeZone::get(name).map_err(|_| Problem::Zone)?, None)
            }
            (None, Some(offset)) => (TimeZone::fixed(offset), None),
            // Abbreviations such as CST and IST are not unique, so only the local ones are known.
            (abbreviation, _) => (now.time_zone().clone(), abbreviation),
        };
        let mut instants = self.instants(&now.with_time_zone(zone.clone()))?;
        instants.retain(|instant| {
            let found = zone.to_offset_info(*instant);
            self.offset.is_none_or(|offset| offset == found.offset())
                && abbreviation.is_none_or(|name| name.eq_ignore_ascii_case(found.abbreviation()))
        });
        match *instants.as_slice() {
            [instant] => Ok(instant),
            [first, second] => Err(Problem::Repeated(
                zone.to_offset(first),
                zone.to_offset(second),
            )),
            _ => Err(Problem::Zone),
        }
    }

    /// Returns the instants at which a clock in the zone of `now` shows this day and time.
    fn instants(&self, now: &Zoned) -> Result<Vec<Timestamp>, Problem> {
        let zone = now.time_zone();
        let date = match self.day {
            Day::MostRecent | Day::Today => now.date(),
            Day::Yesterday => now.date().yesterday()?,
            Day::Date(date) => date,
        };
        let Some(time) = self.time else {
            let time = match self.day {
                Day::Yesterday => now.time(),
                _ => Time::midnight(),
            };
            return Ok(vec![zone.to_timestamp(date.to_datetime(time))?]);
        };
        let on = |date: Date| -> Result<Vec<Timestamp>, Problem> {
            let civil = date.to_datetime(time);
            match zone.to_ambiguous_timestamp(civil).offset() {
                AmbiguousOffset::Unambiguous { offset } => Ok(vec![offset.to_timestamp(civil)?]),
                AmbiguousOffset::Fold { before, after } => Ok(vec![
                    before.to_timestamp(civil)?,
                    after.to_timestamp(civil)?,
                ]),
                AmbiguousOffset::Gap { before, after } => Err(Problem::Skipped(before, after)),
            }
        };
        if self.day != Day::MostRecent {
            return on(date);
        }
        let mut past = on(date).unwrap_or_default();
        past.retain(|instant| *instant <= now.timestamp());
        if !past.is_empty() {
            Ok(past)
        } else if time <= now.time() {
            on(date)
        } else {
            on(date.yesterday()?)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_common_time_formats() {
        let now: Zoned = "2026-12-21T09:30:00+01:00[Europe/Berlin]".parse().unwrap();
        for (text, expected) in [
            ("2026-12-20T22:00:00Z", "2026-12-20T22:00:00Z"),
            ("2026-12-20T22:00:00+01:00", "2026-12-20T21:00:00Z"),
            ("2026-12-20 22:00", "2026-12-20T21:00:00Z"),
            ("2026-12-20T22:00:05", "2026-12-20T21:00:05Z"),
            ("2026-12-20", "2026-12-19T23:00:00Z"),
            ("2026-12-20 22:00:05 CET", "2026-12-20T21:00:05Z"),
            ("2026-12-20 22:00:05 UTC", "2026-12-20T22:00:05Z"),
            ("yesterday 22:00", "2026-12-20T21:00:00Z"),
            ("Yesterday  22:00", "2026-12-20T21:00:00Z"),
            ("yesterday", "2026-12-20T08:30:00Z"),
            ("today", "2026-12-20T23:00:00Z"),
            ("today 08:00", "2026-12-21T07:00:00Z"),
            ("08:15", "2026-12-21T07:15:00Z"),
            ("22:00", "2026-12-20T21:00:00Z"),
            ("1h", "2026-12-21T07:30:00Z"),
            (" 90m ", "2026-12-21T07:00:00Z"),
            ("1h30m", "2026-12-21T07:00:00Z"),
            ("2 days ago", "2026-12-19T08:30:00Z"),
            ("2026-11-22_031500", "2026-11-22T03:15:00Z"),
            ("now", "2026-12-21T08:30:00Z"),
        ] {
            let found = parse_time(text, &now).unwrap_or_else(|error| panic!("{error}"));
            assert_eq!(found.to_string(), expected, "{text}");
        }
        for text in [
            "",
            "soon",
            "25:00",
            "-1h",
            "2026-13-01",
            "1",
            "yesterday soon",
            "2026-12-20 22:00:05 PST",
            "h",
        ] {
            assert!(parse_time(text, &now).is_err(), "{text}");
        }
        assert!(parse_time("2027-01-01", &now).unwrap() > now.timestamp());
    }
}
