//! Decides how long an off-site backup is retained. The expiry time is fixed at upload and is part
//! of the name, so pruning does not need to count backups.

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use policy::retention::rules::PREVIOUS_INCARNATION_DAYS;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// A retention tier. One backup per hour, day, week or month is retained longer than the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RetentionClass {
    #[serde(rename = "h")]
    Hour,
    #[serde(rename = "d")]
    Day,
    #[serde(rename = "w")]
    Week,
    #[serde(rename = "m")]
    Month,
}

impl RetentionClass {
    pub const ALL: [RetentionClass; 4] = [
        RetentionClass::Hour,
        RetentionClass::Day,
        RetentionClass::Week,
        RetentionClass::Month,
    ];

    #[must_use]
    pub fn letter(self) -> &'static str {
        match self {
            RetentionClass::Hour => "h",
            RetentionClass::Day => "d",
            RetentionClass::Week => "w",
            RetentionClass::Month => "m",
        }
    }

    #[must_use]
    pub fn from_letter(letter: &str) -> Option<Self> {
        RetentionClass::ALL
            .into_iter()
            .find(|class| class.letter() == letter)
    }

    fn period(self) -> SignedDuration {
        SignedDuration::from_hours(match self {
            RetentionClass::Hour => 1,
            RetentionClass::Day => 24,
            RetentionClass::Week => 7 * 24,
            RetentionClass::Month => 31 * 24,
        })
    }

    /// Returns the sequence number of the UTC period that contains `time`.
    fn index(self, time: Timestamp) -> i64 {
        const HOUR_S: i64 = 3600;
        // 1970 began on a Thursday.
        const THURSDAY: i64 = 3;
        let days = time.as_second().div_euclid(24 * HOUR_S);
        match self {
            RetentionClass::Hour => time.as_second().div_euclid(HOUR_S),
            RetentionClass::Day => days,
            RetentionClass::Week => (days + THURSDAY).div_euclid(7),
            RetentionClass::Month => {
                let date = time.to_zoned(TimeZone::UTC).date();
                i64::from(date.year()) * 12 + i64::from(date.month())
            }
        }
    }
}

/// The number of hourly, daily, weekly and monthly backups to retain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OffsiteRetention {
    pub hours: u32,
    pub days: u32,
    pub weeks: u32,
    pub months: u32,
}

impl Default for OffsiteRetention {
    fn default() -> Self {
        OffsiteRetention {
            hours: 48,
            days: 14,
            weeks: 8,
            months: 12,
        }
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid retention policy {0:?}: expected a value such as h=48,d=14,w=8,m=12 (maximum \
     {MAX_PERIODS} each)"
)]
pub struct ParseOffsiteRetentionError(String);

const MAX_PERIODS: u32 = 1000;

impl FromStr for OffsiteRetention {
    type Err = ParseOffsiteRetentionError;

    /// Omitted classes default to zero.
    fn from_str(text: &str) -> Result<Self, ParseOffsiteRetentionError> {
        let invalid = || ParseOffsiteRetentionError(text.chars().take(100).collect());
        const NOTHING: OffsiteRetention = OffsiteRetention {
            hours: 0,
            days: 0,
            weeks: 0,
            months: 0,
        };
        let mut keep = NOTHING;
        for part in text.split(',') {
            let (letter, number) = part.split_once('=').ok_or_else(invalid)?;
            let class = RetentionClass::from_letter(letter.trim()).ok_or_else(invalid)?;
            let number = number.trim().parse().map_err(|_| invalid())?;
            if number > MAX_PERIODS {
                return Err(invalid());
            }
            *keep.count_mut(class) = number;
        }
        if keep == NOTHING {
            return Err(invalid());
        }
        Ok(keep)
    }
}

impl fmt::Display for OffsiteRetention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let OffsiteRetention {
            hours,
            days,
            weeks,
            months,
        } = self;
        write!(f, "h={hours},d={days},w={weeks},m={months}")
    }
}

/// The most recent hour, day, week and month that have a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilledRetentionPeriods {
    hour: Option<i64>,
    day: Option<i64>,
    week: Option<i64>,
    month: Option<i64>,
}

impl FilledRetentionPeriods {
    /// Lets the next upload replace the lost backup of this class.
    pub fn forget(&mut self, class: RetentionClass) {
        *self.period_mut(class) = None;
    }

    fn period_mut(&mut self, class: RetentionClass) -> &mut Option<i64> {
        match class {
            RetentionClass::Hour => &mut self.hour,
            RetentionClass::Day => &mut self.day,
            RetentionClass::Week => &mut self.week,
            RetentionClass::Month => &mut self.month,
        }
    }
}

/// The expiry times of a backup and its new packs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UploadExpiryTimes {
    pub class: RetentionClass,
    pub manifest_expires: Timestamp,
    pub packs_expire: Timestamp,
}

impl UploadExpiryTimes {
    /// Returns the lifetime of a previous incarnation's final backup.
    #[must_use]
    pub fn for_final_backup(now: Timestamp) -> Self {
        let after = |days: u64| {
            let duration = SignedDuration::from_hours(days as i64 * 24);
            now.checked_add(duration).unwrap_or(Timestamp::MAX)
        };
        UploadExpiryTimes {
            class: RetentionClass::Month,
            manifest_expires: after(PREVIOUS_INCARNATION_DAYS),
            packs_expire: after(PREVIOUS_INCARNATION_DAYS + FINAL_BACKUP_SLACK_DAYS),
        }
    }
}

/// Uploading a final backup can take days, and the packs sent first must outlive its manifest.
const FINAL_BACKUP_SLACK_DAYS: u64 = 7;
/// The retention of additional backups within an hour. One taken before an upgrade may be needed
/// the next morning.
const ADDITIONAL_BACKUP_RETENTION: SignedDuration = SignedDuration::from_hours(24);

/// Returns how long packs outlive their backup, so that later backups can reuse them. More slack
/// means fewer repeated uploads but more storage.
fn slack(retention: SignedDuration) -> SignedDuration {
    (retention / 4).max(SignedDuration::from_hours(12))
}

impl OffsiteRetention {
    fn count_mut(&mut self, class: RetentionClass) -> &mut u32 {
        match class {
            RetentionClass::Hour => &mut self.hours,
            RetentionClass::Day => &mut self.days,
            RetentionClass::Week => &mut self.weeks,
            RetentionClass::Month => &mut self.months,
        }
    }

    /// Returns the retention period of a class, or `None` if it is disabled.
    fn backup_retention(mut self, class: RetentionClass) -> Option<SignedDuration> {
        let periods = i32::try_from(*self.count_mut(class)).unwrap_or(i32::MAX);
        (periods > 0).then(|| class.period() * periods)
    }

    /// Returns the retention period of a class's packs, or `None` if it is disabled.
    pub(crate) fn pack_retention(self, class: RetentionClass) -> Option<SignedDuration> {
        self.backup_retention(class)
            .map(|retention| retention + slack(retention))
    }

    /// Returns how long after its upload an object of this class can be needed, or `None` if the
    /// class has no objects.
    #[must_use]
    pub fn max_object_age(self, class: RetentionClass) -> Option<SignedDuration> {
        let regular = self.pack_retention(class);
        // Additional and final backups exist regardless of the policy.
        let other = match class {
            RetentionClass::Hour => {
                Some(ADDITIONAL_BACKUP_RETENTION + slack(ADDITIONAL_BACKUP_RETENTION))
            }
            RetentionClass::Month => {
                let days = PREVIOUS_INCARNATION_DAYS + FINAL_BACKUP_SLACK_DAYS;
                Some(SignedDuration::from_hours(days as i64 * 24))
            }
            RetentionClass::Day | RetentionClass::Week => None,
        };
        regular.max(other)
    }

    /// Returns the lifetime of the longest class whose current period has no backup yet, and
    /// updates `marks`.
    ///
    /// Any period other than the marked one counts as new, even an earlier one: a clock that was
    /// temporarily wrong must not prevent backups.
    #[must_use]
    pub fn assign_lifetime(
        self,
        now: Timestamp,
        marks: &mut FilledRetentionPeriods,
    ) -> UploadExpiryTimes {
        let mut selected = None;
        for class in RetentionClass::ALL.into_iter().rev() {
            let index = Some(class.index(now));
            let mark = marks.period_mut(class);
            let retention = self.backup_retention(class);
            // Leave a disabled class unmarked, because it may be enabled later.
            let Some(retention) = retention else { continue };
            if *mark != index && selected.is_none() {
                selected = Some((class, retention));
            }
            *mark = index;
        }
        // An additional backup never outlives the first one of its hour.
        let additional = || {
            self.backup_retention(RetentionClass::Hour)
                .map_or(ADDITIONAL_BACKUP_RETENTION, |retention| {
                    retention.min(ADDITIONAL_BACKUP_RETENTION)
                })
        };
        let (class, retention) = selected.unwrap_or_else(|| (RetentionClass::Hour, additional()));
        let after =
            |time: Timestamp, duration| time.checked_add(duration).unwrap_or(Timestamp::MAX);
        let manifest_expires = after(now, retention);
        UploadExpiryTimes {
            class,
            manifest_expires,
            packs_expire: after(manifest_expires, slack(retention)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_backup_per_period_is_retained() {
        let mut marks = FilledRetentionPeriods::default();
        let start: Timestamp = "2026-11-01T00:00:00Z".parse().unwrap();
        let mut kept = Vec::new();
        for quarter in 0..4 * 24 * 90 {
            let now = start + SignedDuration::from_mins(15 * quarter);
            kept.push((
                now,
                OffsiteRetention::default().assign_lifetime(now, &mut marks),
            ));
        }
        let (last, _) = *kept.last().unwrap();
        let there: Vec<_> = kept
            .iter()
            .filter(|(_, lifetime)| lifetime.manifest_expires > last)
            .collect();
        let ages = |from: i64, to: i64| {
            let of = there.iter().filter(|(created, _)| {
                let hours = last.duration_since(*created).as_hours();
                (from..to).contains(&hours)
            });
            of.count()
        };
        // All backups of the last day, and hourly ones of the day before.
        assert!((94..=98).contains(&ages(0, 24)), "{}", ages(0, 24));
        assert_eq!(ages(24, 48), 24);
        assert_eq!(ages(48, 14 * 24), 12);
        assert_eq!(ages(14 * 24, 56 * 24), 6 + 1);
        assert_eq!(ages(56 * 24, 91 * 24), 2);
        for (_, lifetime) in kept {
            assert!(lifetime.packs_expire > lifetime.manifest_expires);
        }
    }

    #[test]
    fn newly_enabled_class_applies_immediately() {
        let mut marks = FilledRetentionPeriods::default();
        let now: Timestamp = "2026-11-20T10:00:00Z".parse().unwrap();
        let hours: OffsiteRetention = "h=48".parse().unwrap();
        assert_eq!(
            hours.assign_lifetime(now, &mut marks).class,
            RetentionClass::Hour
        );
        let first = OffsiteRetention::default().assign_lifetime(now, &mut marks);
        assert_eq!(first.class, RetentionClass::Month);
        let next = OffsiteRetention::default().assign_lifetime(now, &mut marks);
        assert_eq!(next.class, RetentionClass::Hour);
    }

    #[test]
    fn clock_ahead_does_not_prevent_backups() {
        let mut marks = FilledRetentionPeriods::default();
        let now: Timestamp = "2026-11-20T10:00:00Z".parse().unwrap();
        let ahead = now + SignedDuration::from_hours(24 * 365);
        assert_eq!(
            OffsiteRetention::default()
                .assign_lifetime(ahead, &mut marks)
                .class,
            RetentionClass::Month
        );
        assert_eq!(
            OffsiteRetention::default()
                .assign_lifetime(now, &mut marks)
                .class,
            RetentionClass::Month
        );
    }

    #[test]
    fn parses_retention() {
        assert_eq!(
            "h=48,d=14,w=8,m=12".parse(),
            Ok(OffsiteRetention::default())
        );
        assert_eq!(
            " d = 3 ".parse::<OffsiteRetention>().unwrap().to_string(),
            "h=0,d=3,w=0,m=0"
        );
        for invalid in ["", "48", "x=1", "h=-1", "h=1001", "h=1;d=2", "d=0,m=0"] {
            assert!(invalid.parse::<OffsiteRetention>().is_err(), "{invalid}");
        }
    }
}
