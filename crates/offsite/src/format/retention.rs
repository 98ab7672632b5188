//! Decides how long an off-site backup is retained. The expiry time is fixed at upload and is part
//! of the name, so pruning does not need to count backups.

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use policy::retention::rules::DAYS_OF_FORMER;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// A retention tier. One backup per hour, day, week or month is retained longer than the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Class {
    #[serde(rename = "h")]
    Hour,
    #[serde(rename = "d")]
    Day,
    #[serde(rename = "w")]
    Week,
    #[serde(rename = "m")]
    Month,
}

impl Class {
    pub const ALL: [Class; 4] = [Class::Hour, Class::Day, Class::Week, Class::Month];

    #[must_use]
    pub fn letter(self) -> &'static str {
        match self {
            Class::Hour => "h",
            Class::Day => "d",
            Class::Week => "w",
            Class::Month => "m",
        }
    }

    #[must_use]
    pub fn from_letter(letter: &str) -> Option<Self> {
        Class::ALL
            .into_iter()
            .find(|class| class.letter() == letter)
    }

    fn period(self) -> SignedDuration {
        SignedDuration::from_hours(match self {
            Class::Hour => 1,
            Class::Day => 24,
            Class::Week => 7 * 24,
            Class::Month => 31 * 24,
        })
    }

    /// Returns the sequence number of the UTC period that contains `time`.
    fn index(self, time: Timestamp) -> i64 {
        const HOUR_S: i64 = 3600;
        // 1970 began on a Thursday.
        const THURSDAY: i64 = 3;
        let days = time.as_second().div_euclid(24 * HOUR_S);
        match self {
            Class::Hour => time.as_second().div_euclid(HOUR_S),
            Class::Day => days,
            Class::Week => (days + THURSDAY).div_euclid(7),
            Class::Month => {
                let date = time.to_zoned(TimeZone::UTC).date();
                i64::from(date.year()) * 12 + i64::from(date.month())
            }
        }
    }
}

/// The number of hourly, daily, weekly and monthly backups to retain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keep {
    pub hours: u32,
    pub days: u32,
    pub weeks: u32,
    pub months: u32,
}

impl Default for Keep {
    fn default() -> Self {
        Keep {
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
pub struct KeepError(String);

const MAX_PERIODS: u32 = 1000;

impl FromStr for Keep {
    type Err = KeepError;

    /// Omitted classes default to zero.
    fn from_str(text: &str) -> Result<Self, KeepError> {
        let wrong = || KeepError(text.chars().take(100).collect());
        const NOTHING: Keep = Keep {
            hours: 0,
            days: 0,
            weeks: 0,
            months: 0,
        };
        let mut keep = NOTHING;
        for part in text.split(',') {
            let (letter, number) = part.split_once('=').ok_or_else(wrong)?;
            let class = Class::from_letter(letter.trim()).ok_or_else(wrong)?;
            let number = number.trim().parse().map_err(|_| wrong())?;
            if number > MAX_PERIODS {
                return Err(wrong());
            }
            *keep.of(class) = number;
        }
        if keep == NOTHING {
            return Err(wrong());
        }
        Ok(keep)
    }
}

impl fmt::Display for Keep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Keep {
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
pub struct Marks {
    hour: Option<i64>,
    day: Option<i64>,
    week: Option<i64>,
    month: Option<i64>,
}

impl Marks {
    /// Lets the next upload replace the lost backup of this class.
    pub fn forget(&mut self, class: Class) {
        *self.of(class) = None;
    }

    fn of(&mut self, class: Class) -> &mut Option<i64> {
        match class {
            Class::Hour => &mut self.hour,
            Class::Day => &mut self.day,
            Class::Week => &mut self.week,
            Class::Month => &mut self.month,
        }
    }
}

/// The expiry times of a backup and its new packs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lifetime {
    pub class: Class,
    pub manifest_expires: Timestamp,
    pub packs_expire: Timestamp,
}

impl Lifetime {
    /// Returns the lifetime of a previous incarnation's final backup.
    #[must_use]
    pub fn of_former(now: Timestamp) -> Self {
        let after = |days: u64| {
            let wait = SignedDuration::from_hours(days as i64 * 24);
            now.checked_add(wait).unwrap_or(Timestamp::MAX)
        };
        Lifetime {
            class: Class::Month,
            manifest_expires: after(DAYS_OF_FORMER),
            packs_expire: after(DAYS_OF_FORMER + SLACK_OF_FORMER_DAYS),
        }
    }
}

/// Uploading a final backup can take days, and the packs sent first must outlive its manifest.
const SLACK_OF_FORMER_DAYS: u64 = 7;
/// The retention of additional backups within an hour. One taken before an upgrade may be needed
/// the next morning.
const FURTHER: SignedDuration = SignedDuration::from_hours(24);

/// Returns how long packs outlive their backup, so that later backups can reuse them. More slack
/// means fewer repeated uploads but more storage.
fn slack(stays: SignedDuration) -> SignedDuration {
    (stays / 4).max(SignedDuration::from_hours(12))
}

impl Keep {
    fn of(&mut self, class: Class) -> &mut u32 {
        match class {
            Class::Hour => &mut self.hours,
            Class::Day => &mut self.days,
            Class::Week => &mut self.weeks,
            Class::Month => &mut self.months,
        }
    }

    /// Returns the retention period of a class, or `None` if it is disabled.
    fn stays(mut self, class: Class) -> Option<SignedDuration> {
        let periods = i32::try_from(*self.of(class)).unwrap_or(i32::MAX);
        (periods > 0).then(|| class.period() * periods)
    }

    /// Returns the retention period of a class's packs, or `None` if it is disabled.
    pub(crate) fn packs_stay(self, class: Class) -> Option<SignedDuration> {
        self.stays(class).map(|stays| stays + slack(stays))
    }

    /// Returns how long after its upload an object of this class can be needed, or `None` if the
    /// class has no objects.
    #[must_use]
    pub fn needed(self, class: Class) -> Option<SignedDuration> {
        let usual = self.packs_stay(class);
        // Additional and final backups exist regardless of the policy.
        let other = match class {
            Class::Hour => Some(FURTHER + slack(FURTHER)),
            Class::Month => {
                let days = DAYS_OF_FORMER + SLACK_OF_FORMER_DAYS;
                Some(SignedDuration::from_hours(days as i64 * 24))
            }
            Class::Day | Class::Week => None,
        };
        usual.max(other)
    }

    /// Returns the lifetime of the longest class whose current period has no backup yet, and
    /// updates `marks`.
    ///
    /// Any period other than the marked one counts as new, even an earlier one: a clock that was
    /// temporarily wrong must not prevent backups.
    #[must_use]
    pub fn lifetime(self, now: Timestamp, marks: &mut Marks) -> Lifetime {
        let mut found = None;
        for class in Class::ALL.into_iter().rev() {
            let index = Some(class.index(now));
            let mark = marks.of(class);
            let stays = self.stays(class);
            // Leave a disabled class unmarked, because it may be enabled later.
            let Some(stays) = stays else { continue };
            if *mark != index && found.is_none() {
                found = Some((class, stays));
            }
            *mark = index;
        }
        // An additional backup never outlives the first one of its hour.
        let further = || {
            self.stays(Class::Hour)
                .map_or(FURTHER, |stays| stays.min(FURTHER))
        };
        let (class, stays) = found.unwrap_or_else(|| (Class::Hour, further()));
        let after = |time: Timestamp, wait| time.checked_add(wait).unwrap_or(Timestamp::MAX);
        let manifest_expires = after(now, stays);
        Lifetime {
            class,
            manifest_expires,
            packs_expire: after(manifest_expires, slack(stays)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_each_hour_day_week_and_month_one_copy_stays() {
        let mut marks = Marks::default();
        let start: Timestamp = "2026-11-01T00:00:00Z".parse().unwrap();
        let mut kept = Vec::new();
        for quarter in 0..4 * 24 * 90 {
            let now = start + SignedDuration::from_mins(15 * quarter);
            kept.push((now, Keep::default().lifetime(now, &mut marks)));
        }
        let (last, _) = *kept.last().unwrap();
        let there: Vec<_> = kept
            .iter()
            .filter(|(_, lifetime)| lifetime.manifest_expires > last)
            .collect();
        let ages = |from: i64, to: i64| {
            let of = there.iter().filter(|(made, _)| {
                let hours = last.duration_since(*made).as_hours();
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
    fn who_keeps_copies_for_longer_from_now_on_has_one_of_this_month() {
        let mut marks = Marks::default();
        let now: Timestamp = "2026-11-20T10:00:00Z".parse().unwrap();
        let hours: Keep = "h=48".parse().unwrap();
        assert_eq!(hours.lifetime(now, &mut marks).class, Class::Hour);
        let first = Keep::default().lifetime(now, &mut marks);
        assert_eq!(first.class, Class::Month);
        let next = Keep::default().lifetime(now, &mut marks);
        assert_eq!(next.class, Class::Hour);
    }

    #[test]
    fn a_clock_that_was_a_year_ahead_prevents_no_copy() {
        let mut marks = Marks::default();
        let now: Timestamp = "2026-11-20T10:00:00Z".parse().unwrap();
        let ahead = now + SignedDuration::from_hours(24 * 365);
        assert_eq!(
            Keep::default().lifetime(ahead, &mut marks).class,
            Class::Month
        );
        assert_eq!(
            Keep::default().lifetime(now, &mut marks).class,
            Class::Month
        );
    }

    #[test]
    fn how_much_is_kept_is_read_as_people_write_it() {
        assert_eq!("h=48,d=14,w=8,m=12".parse(), Ok(Keep::default()));
        assert_eq!(
            " d = 3 ".parse::<Keep>().unwrap().to_string(),
            "h=0,d=3,w=0,m=0"
        );
        for wrong in ["", "48", "x=1", "h=-1", "h=1001", "h=1;d=2", "d=0,m=0"] {
            assert!(wrong.parse::<Keep>().is_err(), "{wrong}");
        }
    }
}
