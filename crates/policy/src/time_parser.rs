//! Parses absolute and relative times entered by the user.

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp, Zoned};

const BACKUP_NAME_FORMAT: &str = "%Y-%m-%d_%H%M%S";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a valid time; use a format such as 1h (one hour ago), yesterday, \
     \"yesterday 22:00\", \"2026-12-20 22:00\" or 2026-12-20T22:00:00Z"
)]
pub struct ParseTimeError(String);

/// Parses `1h` (ago), `yesterday 22:00`, `22:00`, `2026-12-20 22:00` in the zone of `now`, RFC
/// 3339, or a backup name. Future times are accepted, because this machine's clock may be wrong.
pub fn parse_time(text: &str, now: &Zoned) -> Result<Timestamp, ParseTimeError> {
    let text = text.trim();
    try_parse(text, now).ok_or_else(|| ParseTimeError(text.into()))
}

fn try_parse(text: &str, now: &Zoned) -> Option<Timestamp> {
    let lower = text.to_ascii_lowercase();
    let zone = now.time_zone();
    let at = |date: Date, time: Time| {
        let zoned = date.to_datetime(time).to_zoned(zone.clone());
        Some(zoned.ok()?.timestamp())
    };
    if lower == "now" {
        return Some(now.timestamp());
    }
    if let Ok(time) = text.parse::<Timestamp>() {
        return Some(time);
    }
    if let Ok(name) = DateTime::strptime(BACKUP_NAME_FORMAT, text) {
        return Some(name.to_zoned(TimeZone::UTC).ok()?.timestamp());
    }
    let (day, time) = match lower.split_once(char::is_whitespace) {
        Some((day, time)) => (day, Some(time.trim())),
        None => (lower.as_str(), None),
    };
    let day = match day {
        "today" => Some(now.date()),
        "yesterday" => Some(now.date().yesterday().ok()?),
        _ => None,
    };
    match (day, time) {
        (Some(day), Some(time)) => return at(day, time.parse().ok()?),
        (Some(day), None) if day == now.date() => return at(day, Time::midnight()),
        (Some(day), None) => return at(day, now.time()),
        (None, _) => {}
    }
    // The format of etcd-lifeboat's own tables.
    if let Some((time, name)) = text.rsplit_once(' ')
        && name.len() >= 3
        && name.bytes().all(|byte| byte.is_ascii_uppercase())
    {
        let zone = match name {
            "UTC" | "GMT" => TimeZone::UTC,
            _ => zone.clone(),
        };
        let at = time.parse::<DateTime>().ok()?.to_zoned(zone).ok()?;
        let zone_matches = name == "GMT" || at.strftime("%Z").to_string() == name;
        return zone_matches.then(|| at.timestamp());
    }
    if text.starts_with(|char: char| char.is_ascii_digit()) {
        if let Ok(time) = text.parse::<DateTime>() {
            return at(time.date(), time.time());
        }
        // A bare time of day means its most recent occurrence.
        if text.contains(':')
            && let Ok(time) = text.parse::<Time>()
        {
            let day = if time <= now.time() {
                now.date()
            } else {
                now.date().yesterday().ok()?
            };
            return at(day, time);
        }
    }
    let span: Span = lower.trim_end_matches("ago").trim().parse().ok()?;
    let ago = now.checked_sub(span).ok()?;
    span.is_positive().then(|| ago.timestamp())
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
