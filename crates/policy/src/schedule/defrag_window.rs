//! Defines the daily maintenance window for automatic defragmentation.

use crate::time_parser::parse_time_of_day;
use jiff::civil::Time;
use std::fmt;
use std::str::FromStr;

const MINUTES_PER_DAY: u16 = 24 * 60;
/// Each member is assigned its own minutes, and the window must include some for all.
const MIN_MINUTES: u16 = 30;

/// A daily time range, such as `22:00-04:00`. The end is exclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DefragWindow {
    from: u16,
    to: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a valid maintenance window; expected start and end times at least 30 \
     minutes apart, such as 02:00-05:00"
)]
pub struct ParseDefragWindowError(String);

impl DefragWindow {
    #[must_use]
    pub fn contains(self, time: Time) -> bool {
        let minute = minute_of_day(time);
        if self.from < self.to {
            (self.from..self.to).contains(&minute)
        } else {
            minute >= self.from || minute < self.to
        }
    }
}

fn minute_of_day(time: Time) -> u16 {
    u16::from(time.hour().unsigned_abs()) * 60 + u16::from(time.minute().unsigned_abs())
}

impl FromStr for DefragWindow {
    type Err = ParseDefragWindowError;

    fn from_str(text: &str) -> Result<Self, ParseDefragWindowError> {
        let minute = |text: &str| match text.trim() {
            "24:00" => Some(MINUTES_PER_DAY),
            text if text.matches(':').count() == 1 => parse_time_of_day(text).map(minute_of_day),
            _ => None,
        };
        let window = || {
            let (from, to) = text.trim().split_once(['-', '–'])?;
            let (from, to) = (minute(from)?, minute(to)?);
            let minutes = (MINUTES_PER_DAY + to - from) % MINUTES_PER_DAY;
            let is_day = (from, to) == (0, MINUTES_PER_DAY);
            let is_long_enough = minutes >= MIN_MINUTES || is_day;
            (is_long_enough && from < MINUTES_PER_DAY).then_some(DefragWindow { from, to })
        };
        window().ok_or_else(|| ParseDefragWindowError(text.chars().take(40).collect()))
    }
}

impl fmt::Display for DefragWindow {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DefragWindow { from, to } = self;
        write!(
            out,
            "{:02}:{:02}-{:02}:{:02}",
            from / 60,
            from % 60,
            to / 60,
            to % 60
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::civil::time;

    #[test]
    fn window_can_span_midnight() {
        let window: DefragWindow = "22:00-4:30".parse().unwrap();
        assert_eq!(window.to_string(), "22:00-04:30");
        let inside = [(22, 0), (23, 59), (0, 0), (4, 29)];
        assert!(
            inside
                .iter()
                .all(|&(h, m)| window.contains(time(h, m, 59, 0)))
        );
        let outside = [(4, 30), (12, 0), (21, 59)];
        assert!(
            !outside
                .iter()
                .any(|&(h, m)| window.contains(time(h, m, 0, 0)))
        );
        let day: DefragWindow = " 00:00 – 24:00 ".parse().unwrap();
        assert!(day.contains(time(23, 59, 59, 0)) && day.contains(time(0, 0, 0, 0)));
    }

    #[test]
    fn invalid_windows_are_rejected() {
        for text in [
            "",
            "-",
            "02:00",
            "2-5",
            "02:00-02:00",
            "02:00-02:29",
            "24:00-05:00",
            "02:60-03:00",
            "02:00-24:01",
            "+2:00-05:00",
            "02:0-05:00",
            "02:00-05:00-06:00",
            "0 2 * * *",
        ] {
            assert!(text.parse::<DefragWindow>().is_err(), "{text}");
        }
    }
}
