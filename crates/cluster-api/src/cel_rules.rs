//! Builds the CEL rules that make the API server reject an invalid schedule or time zone.
//!
//! The rules accept everything that [`crate::validation::validate`] accepts, and leave to it what a
//! regular expression cannot detect: reversed ranges, impossible dates and unknown time zones. The
//! fields' maximum lengths bound the cost of the rules.

use serde_json::{Value, json};

/// The schedule parser's white space, for use in a regex character class.
const SPACE: &str = r"\s\v\x{85}\pZ";
/// Matches a descriptor, or a schedule with a time zone. Both have their own rules.
const IS_DESCRIPTOR_OR_ZONED: &str = "self.matches('^(@|(CRON_)?TZ=)')";

/// For each cron field: its name, the pattern of one value, and a hint for the error message.
const FIELDS: [(&str, &str, &str); 5] = [
    (
        "minute (first field)",
        r"[0-5]?\d",
        "numbers from 0 to 59, for example \"5\", \"0,30\", \"10-20\", \"*/15\" or \"*\" \
         (every minute)",
    ),
    (
        "hour (second field)",
        r"1?\d|2[0-3]",
        "numbers from 0 to 23, for example \"3\", \"0,12\", \"9-17\", \"*/6\" or \"*\" (every hour)",
    ),
    (
        "day of month (third field)",
        r"[1-9]|[12]\d|3[01]",
        "numbers from 1 to 31, for example \"1\", \"1,15\", \"1-7\" or \"*\" (every day); L \
         and W are not supported",
    ),
    (
        "month (fourth field)",
        r"[1-9]|1[0-2]|jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec",
        "numbers from 1 to 12 or names from JAN to DEC, for example \"1\", \"JAN,JUL\", \
         \"4-9\" or \"*\" (every month)",
    ),
    (
        "day of week (fifth field)",
        r"[0-6]|sun|mon|tue|wed|thu|fri|sat",
        "numbers from 0 (Sunday) to 6 or names from SUN to SAT, for example \"0\", \
         \"MON-FRI\" or \"*\" (every day); 7, L and # are not supported",
    ),
];

fn rule(rule: impl Into<String>, message: &str) -> Value {
    json!({"rule": rule.into(), "message": message})
}

/// Returns the rules for `spec.etcd.schedule`.
#[must_use]
pub fn schedule_rules() -> Vec<Value> {
    let has_five_fields = format!("self.findAll(r'[^{SPACE}]+').size() == 5");
    let mut rules = vec![
        rule(
            "!self.matches('^(CRON_)?TZ=')",
            "the schedule must not contain a time zone: set spec.etcd.timeZone instead",
        ),
        rule(
            "!self.startsWith('@') || self.matches('^@every .') || self.matches('^@(yearly|annually|monthly|weekly|daily|midnight|hourly)$')",
            "unknown schedule descriptor: use @hourly, @daily, @weekly, @monthly, @yearly, an \
             interval such as \"@every 90s\", or a five-field cron expression such as \
             \"0 3 * * *\"",
        ),
        rule(
            format!("self == '' || {IS_DESCRIPTOR_OR_ZONED} || {has_five_fields}"),
            "the schedule must have five fields (minute, hour, day of month, month, day of \
             week), for example \"0 3 * * *\" to run daily at 03:00",
        ),
    ];
    rules.extend((0..).zip(FIELDS).map(|(index, (name, number, hint))| {
        let number = format!(r"(?:\+?0*(?:{number}))");
        let part = format!(
            r"(?:(?:[*?](?:-[^/,{SPACE}]*)?|{number}(?:-{number})?)(?:/\+?0*[1-9]\d{{0,9}})?)?"
        );
        let word = format!("[^{SPACE}]+");
        let (before, after) = (index, 4 - index);
        // Skip the fields before and after the one being checked.
        let field = format!(
            "(?i)^[{SPACE}]*(?:{word}[{SPACE}]+){{{before}}}(?:{part}(?:[,{SPACE}]|$))+(?:{word}(?:[{SPACE}]+|$)){{{after}}}$"
        );
        rule(
            format!("{IS_DESCRIPTOR_OR_ZONED} || !({has_five_fields}) || self.matches(r'{field}')"),
            &format!("invalid {name}: use {hint}"),
        )
    }));
    rules
}

/// Returns the rules for `spec.etcd.timeZone`.
#[must_use]
pub fn time_zone_rules() -> Vec<Value> {
    let offset = r"self.matches(r'(?i)^(etc/)?(utc?|gmt|z)?[+-]?\d[\d:.]*$')";
    let name =
        r"self.matches(r'(?i)^((etc/)?gmt[+-]?0|etc/gmt(\+([1-9]|1[0-2])|-([1-9]|1[0-4])))$')";
    vec![rule(
        format!("!{offset} || {name}"),
        "the time zone must be an IANA name such as Europe/Berlin or UTC, not an offset",
    )]
}
