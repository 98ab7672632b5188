//! Derives evidence for an audit from one node's logbook. Scripts depend on its JSON.

use crate::logbook::cadence::{Cadence, Interval, MAX_INTERVALS};
use crate::logbook::daily_summary::DailySummary;
use crate::logbook::drill_event::{DrillEvent, DrillOutcome};
use crate::logbook::event::{LogbookEvent, Timestamped};
use crate::logbook::format::{daily_summaries, utc_date};
use jiff::civil::Date;
use jiff::{Timestamp, ToSpan};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use text::escape::counted;

const DAY_S: i64 = 86_400;
/// The members take turns, and etcd recommends at most seven.
const MAX_DAYS_BETWEEN_DRILLS: usize = 7;
const NO_ATTEMPT: &str =
    "no failure was recorded; the server may have been stopped or on a longer schedule";

#[derive(Debug, Clone, Copy, Serialize)]
pub struct AuditCriteria {
    /// The first UTC day of the period.
    pub since: Date,
    pub until: Timestamp,
    /// Longer intervals count as gaps.
    pub backup_rpo_seconds: i64,
    pub offsite_rpo_seconds: i64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct AuditDay {
    pub date: Date,
    pub backups: u64,
    pub failed_backups: u64,
    pub uploads: u64,
    pub failed_uploads: u64,
    /// The maximum age that the newest backup reached on this day. `None` if it is unknown.
    pub backup_rpo_seconds: Option<i64>,
    pub offsite_rpo_seconds: Option<i64>,
    pub drills: Vec<Timestamped<DrillEvent>>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct AuditGap {
    /// `backups` or `uploads`.
    pub kind: &'static str,
    pub from: Timestamp,
    /// `None` if the gap has not ended.
    pub until: Option<Timestamp>,
    pub seconds: i64,
    pub reason: String,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct NodeAudit {
    /// Every day of the period since the logbook began, including those without events.
    pub days: Vec<AuditDay>,
    pub gaps: Vec<AuditGap>,
    /// What the logbook cannot show.
    pub caveats: Vec<String>,
}

impl NodeAudit {
    pub fn new(logbook: &[u8], criteria: &AuditCriteria) -> Self {
        let today = utc_date(criteria.until);
        let mut summaries = daily_summaries(logbook, today);
        summaries.retain(|date, _| *date <= today);
        let mut audit = NodeAudit::default();
        let Some(&first) = summaries.keys().next() else {
            audit.caveats.push("the logbook is empty".into());
            return audit;
        };
        if first > criteria.since {
            audit.caveats.push(format!(
                "the logbook begins during {first}, and there is no earlier evidence"
            ));
        }
        let backups = Series::new(
            "backups",
            &summaries,
            criteria,
            criteria.backup_rpo_seconds,
            |day| {
                (
                    &day.backup_cadence,
                    day.backups.count,
                    day.backups.last.as_ref().map(|last| last.at),
                    day.failures.last.as_ref().map(|last| last.at),
                )
            },
        );
        let uploads = Series::new(
            "uploads",
            &summaries,
            criteria,
            criteria.offsite_rpo_seconds,
            |day| {
                (
                    &day.upload_cadence,
                    day.copies.count,
                    day.copies.last.as_ref().map(|last| last.at),
                    day.copies.last_failure.as_ref().map(|last| last.at),
                )
            },
        );
        let mut lost: u64 = 0;
        for date in first
            .max(criteria.since)
            .series(1.day())
            .take_while(|date| *date <= today)
        {
            let day = summaries.remove(&date).unwrap_or_default();
            lost = lost
                .saturating_add(day.more_events)
                .saturating_add(day.damaged_lines);
            let drills =
                day.events.into_iter().filter_map(|line| {
                    match Timestamped::deserialize(Value::Object(line)).ok()? {
                        Timestamped {
                            at,
                            what: LogbookEvent::Drill(what),
                        } => Some(Timestamped { at, what }),
                        _ => None,
                    }
                });
            audit.days.push(AuditDay {
                date,
                backups: day.backups.count,
                failed_backups: day.failures.count,
                uploads: day.copies.count,
                failed_uploads: day.copies.failures,
                backup_rpo_seconds: backups.rpo_on(date),
                offsite_rpo_seconds: uploads.rpo_on(date),
                drills: drills.collect(),
            });
        }
        if lost > 0 {
            audit.caveats.push(format!(
                "the logbook has lost {}, which may include drills",
                counted(lost, "event")
            ));
        }
        let is_untested = |day: &AuditDay| {
            day.drills
                .iter()
                .all(|drill| drill.what.outcome == DrillOutcome::Skipped)
        };
        for days in audit.days.split(|day| !is_untested(day)) {
            if let [first, .., last] = days
                && days.len() > MAX_DAYS_BETWEEN_DRILLS
            {
                audit
                    .caveats
                    .push(format!("no drill ran from {} to {}", first.date, last.date));
            }
        }
        backups.add_to(&mut audit, criteria);
        uploads.add_to(&mut audit, criteria);
        audit.gaps.sort_by_key(|gap| gap.from);
        audit
    }
}

/// The intervals between a node's backups, or between its uploads.
#[derive(Default)]
struct Series {
    kind: &'static str,
    limit_s: i64,
    intervals: Vec<Interval>,
    /// The failures before the first success, during which there was no RPO to measure.
    initial_gap: Option<Interval>,
    /// Days that an earlier version has summarized.
    unknown_days: BTreeSet<Date>,
    caveats: Vec<String>,
}

/// A day's cadence, its number of successes, and the times of its last success and failure.
type DayFacts<'d> = (&'d Cadence, u64, Option<Timestamp>, Option<Timestamp>);

impl Series {
    fn new(
        kind: &'static str,
        days: &BTreeMap<Date, DailySummary>,
        criteria: &AuditCriteria,
        limit_s: i64,
        facts: fn(&DailySummary) -> DayFacts<'_>,
    ) -> Self {
        let (mut series, mut all) = (
            Series {
                kind,
                limit_s,
                ..Series::default()
            },
            Cadence::default(),
        );
        let mut first_failure = None;
        for (date, day) in days {
            let (cadence, count, last, last_failure) = facts(day);
            first_failure = first_failure.or(last_failure.map(Timestamp::as_second));
            if cadence.count == count {
                all.append(cadence.clone(), usize::MAX);
            } else {
                // Only the days without any success before it are certain to be a gap.
                let (start, last) = (
                    start_of(*date),
                    last.map_or(start_of(*date), Timestamp::as_second),
                );
                all.append(
                    Cadence {
                        span: Some((start, last)),
                        ..Cadence::default()
                    },
                    usize::MAX,
                );
                series.unknown_days.insert(*date);
            }
            let shortest = cadence.longest.get(MAX_INTERVALS - 1);
            if *date >= criteria.since
                && shortest.is_some_and(|interval| interval.seconds > limit_s)
            {
                series.caveats.push(format!(
                    "only the {MAX_INTERVALS} longest gaps in {kind} on {date} are listed"
                ));
            }
        }

        let now = criteria.until.as_second();
        all.append(Cadence::success(now, now), usize::MAX);
        if let (Some(from), Some((first, _)), Some(reason)) =
            (first_failure, all.span, all.failure_before)
        {
            let reason = Some(format!("no earlier success is recorded: {reason}"));
            series.initial_gap = Some(Interval {
                from,
                seconds: first.saturating_sub(from),
                reason,
            });
        }
        series.intervals = all.longest;
        series
    }

    fn rpo_on(&self, date: Date) -> Option<i64> {
        let (start, end) = (start_of(date), start_of(date) + DAY_S);
        let overlapping = self
            .intervals
            .iter()
            .filter(|interval| interval.from < end && end_of(interval) > start);
        let ages =
            overlapping.map(|interval| end_of(interval).min(end).saturating_sub(interval.from));
        ages.max().filter(|_| !self.unknown_days.contains(&date))
    }

    fn add_to(self, audit: &mut NodeAudit, criteria: &AuditCriteria) {
        let time = |second| Timestamp::from_second(second).unwrap_or_default();
        for interval in self.initial_gap.into_iter().chain(self.intervals) {
            let end = end_of(&interval);
            if interval.seconds > self.limit_s && end > start_of(criteria.since) {
                audit.gaps.push(AuditGap {
                    kind: self.kind,
                    from: time(interval.from),
                    until: (end < criteria.until.as_second()).then(|| time(end)),
                    seconds: interval.seconds,
                    reason: interval.reason.unwrap_or_else(|| NO_ATTEMPT.into()),
                });
            }
        }
        audit.caveats.extend(self.caveats);
        let unknown = self.unknown_days.range(criteria.since..).count();
        if unknown > 0 {
            audit.caveats.push(format!(
                "the RPO and gaps of {} are unknown for {} that an earlier version recorded",
                self.kind,
                counted(unknown, "day")
            ));
        }
    }
}

fn start_of(date: Date) -> i64 {
    date.duration_since(Date::constant(1970, 1, 1)).as_secs()
}

fn end_of(interval: &Interval) -> i64 {
    interval.from.saturating_add(interval.seconds)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logbook::format::fold_days;
    use serde_json::json;

    const FIRST_DAY: Date = Date::constant(2027, 3, 1);

    fn criteria(until: i64) -> AuditCriteria {
        AuditCriteria {
            since: FIRST_DAY,
            until: Timestamp::from_second(until).unwrap(),
            backup_rpo_seconds: 4 * 3600,
            offsite_rpo_seconds: 7200,
        }
    }

    fn line(second: i64, kind: &str) -> String {
        let at = Timestamp::from_second(second).unwrap();
        json!({"at": at, "kind": kind, "name": "", "took_ms": 0, "bytes": 1, "written_bytes": 1,
            "revision": 1, "keys": 1, "cluster_id": "", "etcd": "", "program": "",
            "reason": "no-space", "problem": ""})
        .to_string()
            + "\n"
    }

    #[test]
    fn gaps_and_rpo_match_the_events_whenever_days_are_folded() {
        for mut seed in 1..=40_u64 {
            let mut random = |below: u64| {
                seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                ((seed >> 33) % below) as i64
            };
            let (mut now, mut text) = (start_of(FIRST_DAY), Vec::new());
            let (mut last, mut has_failed, mut intervals) = (now, false, Vec::new());
            text.extend(line(now, "backup").bytes());
            for _ in 0..150 {
                let scale = [600, 600, 600, 20_000, 20_000, 200_000][random(6) as usize];
                now += 1 + random(scale);
                if random(10) == 0 {
                    text = fold_days(&text, criteria(now).until);
                }
                let fails = random(4) == 0;
                text.extend(line(now, if fails { "failure" } else { "backup" }).bytes());
                if !fails {
                    intervals.push((last, now - last, has_failed));
                    last = now;
                }
                has_failed = fails;
            }
            intervals.push((last, now - last, has_failed));
            let audit = NodeAudit::new(&text, &criteria(now));
            let worst = audit
                .days
                .iter()
                .filter_map(|day| day.backup_rpo_seconds)
                .max();
            assert_eq!(worst, intervals.iter().map(|interval| interval.1).max());
            intervals.retain(|interval| interval.1 > 4 * 3600);
            let gaps = audit
                .gaps
                .iter()
                .map(|gap| (gap.from.as_second(), gap.seconds, gap.reason == "no-space"));
            assert_eq!(gaps.collect::<Vec<_>>(), intervals);
            assert!(matches!(&audit.caveats[..], [only] if only.starts_with("no drill ran")));
        }
    }

    #[test]
    fn failures_before_the_first_success_are_a_gap() {
        let (start, end) = (start_of(FIRST_DAY), start_of(FIRST_DAY) + 3 * DAY_S);
        for last in ["backup", "failure"] {
            let text = line(start, "failure") + &line(end, last);
            let gaps = NodeAudit::new(text.as_bytes(), &criteria(end)).gaps;
            assert!(
                matches!(&gaps[..], [gap] if gap.seconds == 3 * DAY_S && gap.reason.ends_with("no-space"))
            );
        }
    }

    #[test]
    fn a_day_that_an_earlier_version_summarized_has_an_unknown_rpo() {
        let summary = br#"{"at":"2027-03-01T00:00:00Z","kind":"day","backups":{"count":288}}"#;
        let audit = NodeAudit::new(summary, &criteria(start_of(FIRST_DAY) + 60));
        assert_eq!(
            (audit.days[0].backups, audit.days[0].backup_rpo_seconds),
            (288, None)
        );
        assert!(audit.caveats[0].contains("unknown for 1 day"));
    }
}
