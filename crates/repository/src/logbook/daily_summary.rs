//! Summarizes a day's events in a single line of bounded size.

use super::event::{
    BackupFailureEvent, BackupSuccessEvent, DAY_KIND, LogbookEvent, Timestamped, UploadEvent,
    UploadFailureEvent, encode_line,
};
use crate::directory::parse_backup_time;
use crate::logbook::cadence::{Cadence, MAX_INTERVALS};
use crate::logbook::resource_sizes::{MAX_NAMED_RESOURCES, ResourceSizes};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// The maximum length of a summary. Together with `RETAINED_DAYS`, it bounds the file size.
pub const MAX_SUMMARY_BYTES: usize = 9 << 10;
const MAX_EVENTS: usize = 16;
/// Events from later versions can have any length.
const MAX_EVENT_BYTES: usize = 512;
const MAX_REASONS: usize = 32;
/// Collects the reasons beyond `MAX_REASONS`.
const OTHER_REASON: &str = "other";

/// A raw logbook line, including any fields from later versions.
pub type RawLogbookLine = serde_json::Map<String, Value>;

/// The summary of one UTC day.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DailySummary {
    #[serde(skip_serializing_if = "is_default")]
    pub backups: DailyBackupTotals,
    #[serde(skip_serializing_if = "is_default")]
    pub failures: DailyFailureTotals,
    #[serde(skip_serializing_if = "is_default")]
    pub copies: DailyUploadTotals,
    /// These are not part of the totals, because earlier versions preserve only top-level fields.
    #[serde(skip_serializing_if = "is_default")]
    pub backup_cadence: Cadence,
    #[serde(skip_serializing_if = "is_default")]
    pub upload_cadence: Cadence,
    /// The day's last measurement.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sizes: Option<Timestamped<ResourceSizes>>,
    /// Rare events and those from later versions, verbatim.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<RawLogbookLine>,
    /// The number of events that did not fit in `events`.
    #[serde(skip_serializing_if = "is_default")]
    pub more_events: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub damaged_lines: u64,
    /// Fields from later versions.
    #[serde(flatten)]
    pub other: RawLogbookLine,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DailyBackupTotals {
    pub count: u64,
    /// The total duration.
    pub took_ms: u64,
    pub longest_ms: u64,
    pub written_bytes: u64,
    pub last: Option<Timestamped<BackupSuccessEvent>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DailyFailureTotals {
    pub count: u64,
    /// The number of failures per reason.
    pub reasons: BTreeMap<String, u64>,
    pub last: Option<Timestamped<BackupFailureEvent>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DailyUploadTotals {
    pub count: u64,
    pub sent_bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last: Option<Timestamped<UploadEvent>>,
    pub failures: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_failure: Option<Timestamped<UploadFailureEvent>>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn add(sum: &mut u64, more: u64) {
    *sum = sum.saturating_add(more);
}

fn keep_last<T>(last: &mut Option<Timestamped<T>>, other: Option<Timestamped<T>>) {
    let at = |entry: &Option<Timestamped<T>>| entry.as_ref().map(|entry| entry.at);
    if at(&other) >= at(last) {
        *last = other;
    }
}

impl DailySummary {
    /// Adds an event or another summary of the same day. Unrecognized lines are kept verbatim.
    pub fn add(&mut self, line: RawLogbookLine) {
        let value = Value::Object(line);
        if value.get("kind").is_some_and(|kind| kind == DAY_KIND) {
            match DailySummary::deserialize(&value) {
                Ok(day) => self.merge(day),
                Err(_) => add(&mut self.damaged_lines, 1),
            }
            return;
        }
        let event = Timestamped::<LogbookEvent>::deserialize(&value);
        let is_counted = event.is_ok_and(|event| self.count(event.at, event.what));
        if !is_counted && let Value::Object(line) = value {
            self.add_event(line);
        }
    }

    /// Adds a frequent event to the totals. Returns `false` for rare events.
    fn count(&mut self, at: Timestamp, event: LogbookEvent) -> bool {
        match event {
            LogbookEvent::Backup(what) => {
                let taken = at
                    .as_second()
                    .saturating_sub_unsigned(what.took_ms.div_ceil(1000));
                self.backup_cadence
                    .append(Cadence::success(at.as_second(), taken), MAX_INTERVALS);
                let backups = &mut self.backups;
                add(&mut backups.count, 1);
                add(&mut backups.took_ms, what.took_ms);
                add(&mut backups.written_bytes, what.written_bytes);
                backups.longest_ms = backups.longest_ms.max(what.took_ms);
                keep_last(&mut backups.last, Some(Timestamped { at, what }));
            }
            LogbookEvent::Failure(what) => {
                self.backup_cadence
                    .append(Cadence::failure(&what.reason), MAX_INTERVALS);
                add(&mut self.failures.count, 1);
                self.failures.add_reason(what.reason.clone(), 1);
                keep_last(&mut self.failures.last, Some(Timestamped { at, what }));
            }
            LogbookEvent::Copy(what) => {
                let taken = parse_backup_time(&what.backup).unwrap_or(at).as_second();
                self.upload_cadence
                    .append(Cadence::success(at.as_second(), taken), MAX_INTERVALS);
                add(&mut self.copies.count, 1);
                add(&mut self.copies.sent_bytes, what.sent_bytes);
                keep_last(&mut self.copies.last, Some(Timestamped { at, what }));
            }
            LogbookEvent::CopyFailure(what) => {
                self.upload_cadence
                    .append(Cadence::failure(&what.problem), MAX_INTERVALS);
                let copies = &mut self.copies;
                add(&mut copies.failures, 1);
                keep_last(&mut copies.last_failure, Some(Timestamped { at, what }));
            }
            LogbookEvent::Sizes(what) => keep_last(&mut self.sizes, Some(Timestamped { at, what })),
            LogbookEvent::Drill(_)
            | LogbookEvent::Life(_)
            | LogbookEvent::Restore(_)
            | LogbookEvent::Version(_) => {
                return false;
            }
        }
        true
    }

    fn add_event(&mut self, line: RawLogbookLine) {
        let bytes = serde_json::to_vec(&line).map_or(usize::MAX, |json| json.len());
        if self.events.len() < MAX_EVENTS && bytes <= MAX_EVENT_BYTES {
            self.events.push(line);
        } else {
            add(&mut self.more_events, 1);
        }
    }

    fn merge(&mut self, other: DailySummary) {
        let (backups, failures, copies) = (other.backups, other.failures, other.copies);
        add(&mut self.backups.count, backups.count);
        add(&mut self.backups.took_ms, backups.took_ms);
        add(&mut self.backups.written_bytes, backups.written_bytes);
        self.backups.longest_ms = self.backups.longest_ms.max(backups.longest_ms);
        keep_last(&mut self.backups.last, backups.last);
        add(&mut self.failures.count, failures.count);
        for (reason, count) in failures.reasons {
            self.failures.add_reason(reason, count);
        }
        keep_last(&mut self.failures.last, failures.last);
        add(&mut self.copies.count, copies.count);
        add(&mut self.copies.sent_bytes, copies.sent_bytes);
        keep_last(&mut self.copies.last, copies.last);
        add(&mut self.copies.failures, copies.failures);
        keep_last(&mut self.copies.last_failure, copies.last_failure);
        self.backup_cadence
            .append(other.backup_cadence, MAX_INTERVALS);
        self.upload_cadence
            .append(other.upload_cadence, MAX_INTERVALS);
        keep_last(&mut self.sizes, other.sizes);
        for event in other.events {
            self.add_event(event);
        }
        add(&mut self.more_events, other.more_events);
        add(&mut self.damaged_lines, other.damaged_lines);
        let later = other.other.into_iter();
        self.other
            .extend(later.filter(|(name, _)| name != "at" && name != "kind"));
    }

    /// Serializes the summary, dropping the least important details until it fits.
    #[must_use]
    pub fn into_line(mut self, start: Timestamp) -> Vec<u8> {
        if let Some(sizes) = &mut self.sizes {
            sizes.what.keep_largest(MAX_NAMED_RESOURCES);
        }
        let mut line = self.json(start);
        while line.len() > MAX_SUMMARY_BYTES {
            // An entry with a long resource name takes about 100 bytes.
            let too_many = (line.len() - MAX_SUMMARY_BYTES).div_ceil(100);
            let named = self.sizes.as_ref().map(|entry| entry.what.resources.len());
            if let (Some(sizes), Some(named @ 1..)) = (&mut self.sizes, named) {
                sizes.what.keep_largest(named.saturating_sub(too_many));
            } else if self.events.pop().is_some() {
                add(&mut self.more_events, 1);
            } else {
                // Only a corrupt file has strings this long.
                self.drop_details();
                return self.json(start);
            }
            line = self.json(start);
        }
        line
    }

    fn json(&self, start: Timestamp) -> Vec<u8> {
        let line = Timestamped {
            at: start,
            what: TaggedSummary {
                kind: DAY_KIND,
                day: self,
            },
        };
        encode_line(&line)
    }

    fn drop_details(&mut self) {
        self.backups.last = None;
        self.failures.last = None;
        self.failures.reasons.clear();
        self.copies.last = None;
        self.copies.last_failure = None;
        self.backup_cadence = Cadence::default();
        self.upload_cadence = Cadence::default();
        self.other.clear();
    }
}

#[derive(Serialize)]
struct TaggedSummary<'d> {
    kind: &'static str,
    #[serde(flatten)]
    day: &'d DailySummary,
}

impl DailyFailureTotals {
    fn add_reason(&mut self, reason: String, count: u64) {
        let fits = self.reasons.contains_key(&reason) || self.reasons.len() < MAX_REASONS;
        let reason = if fits { reason } else { OTHER_REASON.into() };
        add(self.reasons.entry(reason).or_default(), count);
    }
}
