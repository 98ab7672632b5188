//! Parses and evaluates cron schedules exactly as Kubernetes does with robfig/cron v3 (`parser.go`,
//! `spec.go`, `constantdelay.go`), including its rules for days and clock changes.
//!
//! No existing crate matches it: `*/2` does not count as a star when matching days, `?` and `5/15`
//! are valid, and Go's time arithmetic decides what happens at a clock change.

use jiff::civil::{Date, DateTime};
use jiff::tz::{Offset, TimeZone};
use jiff::{Span, Timestamp};
use std::time::Duration;

/// How far ahead the search for the next due time goes.
const YEARS_AHEAD: i16 = 5;
/// In some time zones, robfig's search never terminates at a clock change. A five-year search needs
/// fewer steps than this.
const MAX_STEPS: u32 = 100_000;
/// Marks a field that was written as `*` or `?`; see `day_matches`.
const STAR: u64 = 1 << 63;

/// A cron schedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Schedule {
    /// At the times that match the five fields.
    Fields(CronFields),
    /// At every multiple of a period since the epoch, so that the times are the same on all nodes.
    Every(Duration),
}

/// The five cron fields, as bit sets of the matching values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CronFields {
    minute: u64,
    hour: u64,
    day_of_month: u64,
    month: u64,
    day_of_week: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("schedule {schedule:?}: {problem}")]
pub struct ParseScheduleError {
    pub schedule: String,
    pub problem: String,
}

/// Why one field of a schedule is invalid.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct InvalidField(String);

struct FieldBounds {
    name: &'static str,
    min: u32,
    max: u32,
    names: &'static [&'static str],
}

const MINUTE: FieldBounds = FieldBounds {
    name: "minute",
    min: 0,
    max: 59,
    names: &[],
};
const HOUR: FieldBounds = FieldBounds {
    name: "hour",
    min: 0,
    max: 23,
    names: &[],
};
const DAY_OF_MONTH: FieldBounds = FieldBounds {
    name: "day of month",
    min: 1,
    max: 31,
    names: &[],
};
const MONTH: FieldBounds = FieldBounds {
    name: "month",
    min: 1,
    max: 12,
    names: &[
        "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec",
    ],
};
const DAY_OF_WEEK: FieldBounds = FieldBounds {
    name: "day of week",
    min: 0,
    max: 6,
    names: &["sun", "mon", "tue", "wed", "thu", "fri", "sat"],
};

impl Schedule {
    /// Parses five fields, a descriptor such as `@hourly`, or `@every 90s`.
    pub fn parse(text: &str) -> Result<Self, ParseScheduleError> {
        let error = |problem: String| ParseScheduleError {
            schedule: text.into(),
            problem,
        };
        if text.starts_with("TZ=") || text.starts_with("CRON_TZ=") {
            return Err(error(
                "a TZ= or CRON_TZ= prefix is not supported; set the time zone with --timezone or \
                 the timeZone field instead"
                    .into(),
            ));
        }
        if let Some(period) = text.strip_prefix("@every ") {
            let period = parse_go_duration(period).ok_or_else(|| {
                error(format!(
                    "{period:?} is not a valid duration (examples: 90s, 15m, 1h30m)"
                ))
            })?;
            // As robfig does: whole seconds, and at least one.
            return Ok(Schedule::Every(Duration::from_secs(
                period.as_secs().max(1),
            )));
        }
        let fields = match text {
            "@yearly" | "@annually" => "0 0 1 1 *",
            "@monthly" => "0 0 1 * *",
            "@weekly" => "0 0 * * 0",
            "@daily" | "@midnight" => "0 0 * * *",
            "@hourly" => "0 * * * *",
            _ if text.starts_with('@') => {
                return Err(error(
                    "unknown descriptor; expected @hourly, @daily, @midnight, @weekly, \
                     @monthly, @yearly, @annually, or an interval such as @every 90s"
                        .into(),
                ));
            }
            fields => fields,
        };
        let parts: Vec<_> = fields.split_whitespace().collect();
        let [minute, hour, day_of_month, month, day_of_week] = parts.as_slice() else {
            return Err(error(format!(
                "expected 5 fields (minute, hour, day of month, month, day of week), found \
                 {}; for example: */5 * * * *",
                parts.len()
            )));
        };
        let field = |text: &str, bounds: &FieldBounds| {
            parse_field(text, bounds)
                .map_err(|problem| error(format!("{} {text:?}: {problem}", bounds.name)))
        };
        Ok(Schedule::Fields(CronFields {
            minute: field(minute, &MINUTE)?,
            hour: field(hour, &HOUR)?,
            day_of_month: field(day_of_month, &DAY_OF_MONTH)?,
            month: field(month, &MONTH)?,
            day_of_week: field(day_of_week, &DAY_OF_WEEK)?,
        }))
    }

    /// Returns the first due time after `after`, looking up to five years ahead.
    #[must_use]
    pub fn next_after(&self, after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        match self {
            Schedule::Every(period) => {
                let period = i64::try_from(period.as_secs()).ok()?;
                let periods = after.as_second().div_euclid(period).checked_add(1)?;
                Timestamp::from_second(periods.checked_mul(period)?).ok()
            }
            Schedule::Fields(fields) => fields.next_after(after.as_second(), zone),
        }
    }

    /// Returns the last due time at or before `at`, looking up to five years back.
    #[must_use]
    pub fn last_due(&self, at: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        // The search only runs forward, so start it from exponentially earlier times.
        let mut back_s = 60;
        const FIVE_YEARS_S: i64 = 5 * 366 * 24 * 3600;
        loop {
            let from = Timestamp::from_second(at.as_second().checked_sub(back_s)?).ok()?;
            let next = |after: &Timestamp| self.next_after(*after, zone).filter(|due| *due <= at);
            if let Some(due) = std::iter::successors(next(&from), next).last() {
                return Some(due);
            }
            if back_s > FIVE_YEARS_S {
                return None;
            }
            back_s *= 2;
        }
    }

    /// Returns the second due time after `since`, by which a backup taken at `since` has missed a
    /// run.
    #[must_use]
    pub fn second_due_after(&self, since: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        self.next_after(self.next_after(since, zone)?, zone)
    }

    /// Returns the interval between the next two due times after `at`.
    #[must_use]
    pub fn period(&self, at: Timestamp, zone: &TimeZone) -> Option<Duration> {
        let first = self.next_after(at, zone)?;
        let second = self.next_after(first, zone)?;
        u64::try_from(second.as_second() - first.as_second())
            .ok()
            .map(Duration::from_secs)
    }
}

/// Returns a warning if a valid schedule probably does not do what its author intended.
#[must_use]
pub fn surprising_schedule_warning(schedule: &str) -> Option<String> {
    let fields: Vec<_> = schedule.split_whitespace().collect();
    let [minute, hour, day_of_month, _, day_of_week] = fields.as_slice() else {
        return None;
    };
    let is_every = |field: &str| matches!(field, "*" | "?" | "*/1");
    if is_every(minute) && !is_every(hour) {
        return Some(format!(
            "{schedule:?} runs every minute during the specified hours; to run only on the hour, \
             set the minute field to 0 (\"0 {hour} ...\")"
        ));
    }
    if !is_every(day_of_month) && !is_every(day_of_week) {
        return Some(format!(
            "{schedule:?} runs whenever either the day of month or the day of week matches, \
             not only when both do"
        ));
    }
    for (field, span, unit, parent_unit) in [(minute, 60, "m", "hour"), (hour, 24, "h", "day")] {
        let step = field
            .strip_prefix("*/")
            .and_then(|step| step.parse::<u32>().ok());
        if let Some(step) = step.filter(|step| span % step.max(&1) != 0) {
            let at: Vec<_> = (0..span)
                .step_by(step as usize)
                .map(|at| at.to_string())
                .collect();
            return Some(format!(
                "{schedule:?} does not run every {step}{unit}. The step restarts every \
                 {parent_unit}, so \"*/{step}\" is the same as \"{}\". For a fixed interval, use \
                 @every {step}{unit}",
                at.join(",")
            ));
        }
    }
    None
}

/// Parses a comma-separated list of ranges.
fn parse_field(field: &str, bounds: &FieldBounds) -> Result<u64, InvalidField> {
    // Empty parts are skipped, as robfig does.
    field
        .split(',')
        .filter(|part| !part.is_empty())
        .try_fold(0, |bits, part| Ok(bits | parse_range(part, bounds)?))
}

/// Parses `*`, `5` or `5-9`, each with an optional step.
fn parse_range(part: &str, bounds: &FieldBounds) -> Result<u64, InvalidField> {
    let (range, step) = match part.split('/').collect::<Vec<_>>().as_slice() {
        [range] => (*range, None),
        [range, step] => (*range, Some(number(step)?)),
        _ => {
            return Err(InvalidField(
                "too many slashes; expected a single step, such as */5".into(),
            ));
        }
    };
    let ends: Vec<_> = range.split('-').collect();
    let single = ends.len() == 1;
    let (start, mut end, mut star) = match ends.as_slice() {
        ["*" | "?", ..] => (bounds.min, bounds.max, STAR),
        [only] => {
            let only = number_or_name(only, bounds)?;
            (only, only, 0)
        }
        [start, end] => (
            number_or_name(start, bounds)?,
            number_or_name(end, bounds)?,
            0,
        ),
        _ => {
            return Err(InvalidField(
                "too many hyphens; expected a single range, such as 1-5".into(),
            ));
        }
    };
    if let Some(step) = step {
        // "5/15" starts at 5 and ends at the maximum.
        if single {
            end = bounds.max;
        }
        // "*/2" does not count as a star when matching days.
        if step > 1 {
            star = 0;
        }
    }
    let step = step.unwrap_or(1);
    let FieldBounds { min, max, .. } = *bounds;
    if start < min || end > max {
        let hint = if bounds.name == DAY_OF_WEEK.name && end == 7 {
            " (Sunday is 0)"
        } else {
            ""
        };
        return Err(InvalidField(format!(
            "expected a value from {min} to {max}{hint}"
        )));
    }
    if start > end {
        return Err(InvalidField(format!(
            "the start of the range ({start}) is greater than its end ({end})"
        )));
    }
    if step == 0 {
        return Err(InvalidField("the step must be at least 1".into()));
    }
    let bits = (start..=end)
        .step_by(step as usize)
        .fold(0, |bits, bit| bits | 1u64 << bit);
    Ok(bits | star)
}

fn number_or_name(text: &str, bounds: &FieldBounds) -> Result<u32, InvalidField> {
    let lower = text.to_ascii_lowercase();
    let mut named = (bounds.min..).zip(bounds.names);
    let found = named.find(|(_, name)| **name == lower);
    found.map_or_else(|| number(text), |(number, _)| Ok(number))
}

fn number(text: &str) -> Result<u32, InvalidField> {
    text.parse()
        .map_err(|_| InvalidField(format!("{text:?} is not a valid number or name")))
}

/// Parses a Go duration, such as `1h30m` or `1.5h`. A schedule can end up in a CronJob, so this
/// follows Kubernetes instead of [`crate::duration_parser`].
fn parse_go_duration(text: &str) -> Option<Duration> {
    let text = text.strip_prefix('+').unwrap_or(text);
    if text == "0" {
        return Some(Duration::ZERO);
    }
    let mut rest = text;
    let mut total_s = 0.0;
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (number, tail) = rest.split_at(digits);
        let unit_len = tail
            .find(|c: char| c.is_ascii_digit() || c == '.')
            .unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(unit_len);
        let unit_s = match unit {
            "h" => 3600.0,
            "m" => 60.0,
            "s" => 1.0,
            "ms" => 1e-3,
            "us" | "µs" | "μs" => 1e-6,
            "ns" => 1e-9,
            _ => return None,
        };
        total_s += number.parse::<f64>().ok()? * unit_s;
        rest = tail;
    }
    if text.is_empty() {
        return None;
    }
    // Rounding can give slightly less than a whole second. One nanosecond more corrects this.
    Duration::try_from_secs_f64(total_s + 1e-9).ok()
}

/// A time in robfig's search: seconds since the epoch, in a time zone.
struct ZonedSecond<'z> {
    second: i64,
    zone: &'z TimeZone,
}

impl ZonedSecond<'_> {
    fn offset_s(&self, second: i64) -> Option<i64> {
        let offset = self.zone.to_offset(Timestamp::from_second(second).ok()?);
        Some(i64::from(offset.seconds()))
    }

    fn civil(&self) -> Option<DateTime> {
        let at = Timestamp::from_second(self.second).ok()?;
        Some(self.zone.to_offset(at).to_datetime(at))
    }

    /// Sets the time as Go's `time.Date` does: reads `civil` as UTC, subtracts the zone's offset
    /// there to get a guess, and uses the offset at that guess. This resolves times that a clock
    /// change repeats or skips.
    fn set(&mut self, civil: DateTime) -> Option<()> {
        let as_utc = Offset::UTC.to_timestamp(civil).ok()?.as_second();
        let guess = as_utc - self.offset_s(as_utc)?;
        self.second = as_utc - self.offset_s(guess)?;
        Some(())
    }
}

impl CronFields {
    fn next_after(&self, after: i64, zone: &TimeZone) -> Option<Timestamp> {
        let mut at = ZonedSecond {
            second: after + 1,
            zone,
        };
        let year_limit = at.civil()?.year() + YEARS_AHEAD;
        // Whether the smaller fields were set to their start.
        let mut started = false;
        let mut steps = 0;
        let mut step = || {
            steps += 1;
            (steps < MAX_STEPS).then_some(())
        };
        'wrap: loop {
            let mut now = at.civil()?;
            if now.year() > year_limit {
                return None;
            }
            while !has_bit(self.month, now.month()) {
                step()?;
                if !started {
                    started = true;
                    at.set(now.first_of_month().start_of_day())?;
                    now = at.civil()?;
                }
                // As Go adds a month: April 31 is May 1. This happens if the clock changes at
                // midnight of the first day.
                let first = now.first_of_month();
                let days_in = Span::new().days(now.day() - 1);
                let next = first.checked_add(Span::new().months(1)).ok()?;
                at.set(next.checked_add(days_in).ok()?)?;
                now = at.civil()?;
                if now.month() == 1 {
                    continue 'wrap;
                }
            }
            while !self.day_matches(now.date()) {
                step()?;
                if !started {
                    started = true;
                    at.set(now.start_of_day())?;
                    now = at.civil()?;
                }
                at.set(now.checked_add(Span::new().days(1)).ok()?)?;
                now = at.civil()?;
                // If the clock changed at midnight, go to the start of the day.
                let hour = i64::from(now.hour());
                if hour != 0 {
                    at.second += 3600 * if hour > 12 { 24 - hour } else { -hour };
                    now = at.civil()?;
                }
                if now.day() == 1 {
                    continue 'wrap;
                }
            }
            while !has_bit(self.hour, now.hour()) {
                step()?;
                if !started {
                    started = true;
                    at.set(now.date().at(now.hour(), 0, 0, 0))?;
                }
                at.second += 3600;
                now = at.civil()?;
                if now.hour() == 0 {
                    continue 'wrap;
                }
            }
            while !has_bit(self.minute, now.minute()) {
                step()?;
                if !started {
                    started = true;
                    at.second -= at.second.rem_euclid(60);
                }
                at.second += 60;
                now = at.civil()?;
                if now.minute() == 0 {
                    continue 'wrap;
                }
            }
            while now.second() != 0 {
                step()?;
                started = true;
                at.second += 1;
                now = at.civil()?;
                if now.second() == 0 {
                    continue 'wrap;
                }
            }
            return Timestamp::from_second(at.second).ok();
        }
    }

    /// Requires both day fields to match if either is a star, and otherwise only one.
    fn day_matches(&self, date: Date) -> bool {
        let month = has_bit(self.day_of_month, date.day());
        let week = has_bit(self.day_of_week, date.weekday().to_sunday_zero_offset());
        if self.day_of_month & STAR != 0 || self.day_of_week & STAR != 0 {
            month && week
        } else {
            month || week
        }
    }
}

fn has_bit(bits: u64, number: i8) -> bool {
    u32::try_from(number).is_ok_and(|number| bits & 1 << number != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn surprising_schedules_are_explained() {
        for (schedule, told) in [
            (
                "*/90 * * * *",
                r#"hour, so "*/90" is the same as "0". For a fixed interval, use @every 90m"#,
            ),
            ("*/45 * * * *", r#"is the same as "0,45"."#),
            (
                "0 */5 * * *",
                r#"every day, so "*/5" is the same as "0,5,10,15,20"."#,
            ),
            ("* 3 * * *", "every minute during the specified hours"),
            ("0 3 1-7 * mon", "not only when both do"),
        ] {
            assert!(Schedule::parse(schedule).is_ok());
            let found = surprising_schedule_warning(schedule).unwrap();
            assert!(found.contains(told), "{found}");
        }
        for schedule in [
            "*/5 * * * *",
            "*/15 * * * *",
            "0 */6 * * *",
            "* * * * *",
            "0 3 * * MON-FRI",
            "0 3 1 * *",
            "@every 90m",
            "@hourly",
            "",
            "*/0 * * * *",
        ] {
            assert_eq!(surprising_schedule_warning(schedule), None, "{schedule}");
        }
    }

    #[test]
    fn durations_are_read_as_go_reads_them() {
        for (text, seconds) in [
            ("90s", 90.0),
            ("1h30m", 5400.0),
            ("1.5h", 5400.0),
            ("100ms", 0.1),
            ("0", 0.0),
            (".5m", 30.0),
        ] {
            let read = parse_go_duration(text).unwrap().as_secs_f64();
            assert!((read - seconds).abs() < 1e-6, "{text}: {read}");
        }
        for text in ["", "5", "x", "5x", "-5s", "s", "1h 5m", "1.2.3s"] {
            assert_eq!(parse_go_duration(text), None, "{text}");
        }
    }

    #[test]
    fn every_is_aligned_to_the_epoch() {
        let schedule = Schedule::parse("@every 90s").unwrap();
        let next = |second| {
            schedule
                .next_after(Timestamp::from_second(second).unwrap(), &TimeZone::UTC)
                .unwrap()
                .as_second()
        };
        assert_eq!(next(0), 90);
        assert_eq!(next(89), 90);
        assert_eq!(next(90), 180);
        assert_eq!(next(1_700_000_000) % 90, 0);
    }

    #[test]
    fn the_last_due_time_is_found() {
        let at: Timestamp = "2026-03-04T12:34:56Z".parse().unwrap();
        for (schedule, due) in [
            ("*/5 * * * *", Some("2026-03-04T12:30:00Z")),
            ("34 12 * * *", Some("2026-03-04T12:34:00Z")),
            ("35 12 * * *", Some("2026-03-03T12:35:00Z")),
            ("0 0 1 1 *", Some("2026-01-01T00:00:00Z")),
            ("@every 1h", Some("2026-03-04T12:00:00Z")),
            ("0 0 31 2 *", None),
        ] {
            let found = Schedule::parse(schedule)
                .unwrap()
                .last_due(at, &TimeZone::UTC);
            assert_eq!(found, due.map(|due| due.parse().unwrap()), "{schedule}");
        }
    }
}
