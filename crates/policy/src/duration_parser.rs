//! Parses durations entered by the user.

use jiff::{Span, SpanRelativeTo};
use std::time::Duration;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a valid duration: {problem}")]
pub struct ParseDurationError {
    text: String,
    problem: DurationProblem,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DurationProblem {
    #[error("use a number with a unit, such as 90s, 10m, 1h30m or 2d")]
    Syntax,
    #[error("M could mean minutes or months; use m for minutes, or a number of days such as 30d")]
    MinutesOrMonths,
    #[error("months and years vary in length; use a number of days, such as 30d")]
    VariableLength,
}

/// Parses `90s`, `1h30m`, `2 days` or ISO 8601. A day is 24 hours.
pub fn parse_duration(text: &str) -> Result<Duration, ParseDurationError> {
    let duration = parse_span(text).and_then(|span| {
        if span.get_years() != 0 || span.get_months() != 0 {
            return Err(DurationProblem::VariableLength);
        }
        let signed = span.to_duration(SpanRelativeTo::days_are_24_hours());
        let duration = signed.and_then(Duration::try_from);
        duration.map_err(|_| DurationProblem::Syntax)
    });
    duration.map_err(|problem| ParseDurationError {
        text: text.into(),
        problem,
    })
}

/// Like [`parse_duration`], for settings in which a number without a unit means seconds.
pub fn parse_duration_or_seconds(text: &str) -> Result<Duration, ParseDurationError> {
    let seconds = text.trim().parse().map(Duration::from_secs);
    seconds.or_else(|_| parse_duration(text))
}

/// Parses a duration without fixing the length of its days and months.
pub(crate) fn parse_span(text: &str) -> Result<Span, DurationProblem> {
    let words: Vec<_> = text.split_whitespace().collect();
    let lower = words.join(" ").to_ascii_lowercase();
    let span: Span = lower.parse().map_err(|_| DurationProblem::Syntax)?;
    let units = || text.split(|char: char| !char.is_alphabetic());
    // systemd and Grafana read M as months. It is clear only in ISO 8601, which starts with P, and
    // next to hours or seconds.
    let is_clear = units().any(|unit| unit.starts_with(['P', 'p', 'H', 'h', 'S', 's']));
    if !is_clear && units().any(|unit| unit == "M") {
        return Err(DurationProblem::MinutesOrMonths);
    }
    Ok(span)
}
