//! Tracks the longest intervals between successes, from which the RPO is measured.
//!
//! Cadences can be concatenated, so the result does not depend on when a day's events were folded
//! into a summary.

use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

/// The number of intervals that a daily summary retains.
pub const MAX_INTERVALS: usize = 6;
const MAX_REASON_CHARS: usize = 100;

/// The period during which one recovery point was the newest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interval {
    /// The Unix time of the recovery point.
    pub from: i64,
    pub seconds: i64,
    /// The last failure during the interval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cadence {
    /// The number of successes. It is too low if an earlier version has summarized some of them.
    pub count: u64,
    /// The Unix times at which the first success completed, and of the newest recovery point.
    pub span: Option<(i64, i64)>,
    /// The last failure before the first success.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure_before: Option<String>,
    /// The last failure that no success has followed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure_after: Option<String>,
    /// Longest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub longest: Vec<Interval>,
}

impl Cadence {
    pub fn success(completed: i64, recovery_point: i64) -> Self {
        Cadence {
            count: 1,
            span: Some((completed, recovery_point.min(completed))),
            ..Cadence::default()
        }
    }

    pub fn failure(reason: &str) -> Self {
        // The end of a message has the cause.
        let excess = reason.chars().count().saturating_sub(MAX_REASON_CHARS);
        let reason = (excess > 0)
            .then_some('…')
            .into_iter()
            .chain(reason.chars().skip(excess));
        Cadence {
            failure_after: Some(reason.collect()),
            ..Cadence::default()
        }
    }

    /// Appends what happened later, and retains the `keep` longest intervals.
    pub fn append(&mut self, later: Cadence, keep: usize) {
        self.count = self.count.saturating_add(later.count);
        let Some((completed, newest)) = later.span else {
            self.failure_after = later.failure_after.or(self.failure_after.take());
            return;
        };
        let reason = later.failure_before.or(self.failure_after.take());
        match &mut self.span {
            Some((_, from)) => {
                self.longest.push(Interval {
                    from: *from,
                    seconds: completed.saturating_sub(*from),
                    reason,
                });
                *from = newest.max(*from);
            }
            None => (self.span, self.failure_before) = (later.span, reason),
        }
        self.failure_after = later.failure_after;
        self.longest.extend(later.longest);
        self.longest
            .sort_by_key(|interval| (Reverse(interval.seconds), interval.from));
        self.longest.truncate(keep);
    }
}
