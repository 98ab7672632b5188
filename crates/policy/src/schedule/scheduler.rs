//! Decides whether a backup run is due, on a clock that may jump in either direction.
//!
//! The server polls every 10 s instead of sleeping until the next run, so a clock change neither
//! suspends backups nor duplicates them.

use crate::schedule::cron::Schedule;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use std::time::Duration;

const LOOK_AGAIN: Duration = Duration::from_secs(10);
/// Delay before the first retry of a failed run. It doubles with each further retry.
const FIRST_RETRY: Duration = Duration::from_secs(5);
const LONGEST_RETRY: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// Start the run that was due at this time.
    Run(Timestamp),
    /// Wait this long, and then ask again.
    Wait(Duration),
    /// The schedule has no due time within five years.
    Never,
}

/// Yields each due time of a schedule once.
pub struct Agenda {
    schedule: Schedule,
    zone: TimeZone,
    next: Option<Timestamp>,
}

impl Agenda {
    /// Creates a scheduler whose first run is the first one due after `now`.
    #[must_use]
    pub fn new(schedule: Schedule, zone: TimeZone, now: Timestamp) -> Self {
        let next = schedule.next_after(now, &zone);
        Agenda {
            schedule,
            zone,
            next,
        }
    }

    /// Returns the next due time, if there is one within five years.
    #[must_use]
    pub fn next_due(&self) -> Option<Timestamp> {
        self.next
    }

    /// Returns the interval between the next two due times, or 300 s if there are not two.
    #[must_use]
    pub fn period(&self, now: Timestamp) -> Duration {
        self.schedule
            .period(now, &self.zone)
            .unwrap_or(LONGEST_RETRY)
    }

    /// Returns whether a run was missed since the newest backup started.
    #[must_use]
    pub fn missed(&self, newest: Option<Timestamp>, now: Timestamp) -> bool {
        match (self.schedule.last_due(now, &self.zone), newest) {
            (Some(due), Some(newest)) => newest < due,
            (_, None) => true,
            (None, Some(_)) => false,
        }
    }

    /// Returns the action for `now`. Several missed due times, as after a clock jump, yield one
    /// run.
    pub fn ask(&mut self, now: Timestamp) -> Next {
        let Some(next) = self.next else {
            return Next::Never;
        };
        if now >= next {
            self.next = self.schedule.next_after(now, &self.zone);
            return Next::Run(next);
        }
        // If the clock was set back, follow the new clock.
        let by_this_clock = self.schedule.next_after(now, &self.zone);
        if by_this_clock < self.next {
            self.next = by_this_clock;
        }
        let until = self.next.map_or(LOOK_AGAIN, |next| {
            next.duration_since(now).try_into().unwrap_or(LOOK_AGAIN)
        });
        Next::Wait(until.min(LOOK_AGAIN))
    }
}

/// Returns the exponential backoff after `failures` failures, capped at a quarter of the period.
#[must_use]
pub fn retry_delay(failures: u32, period: Duration) -> Duration {
    let doubled =
        FIRST_RETRY.saturating_mul(2u32.saturating_pow(failures.saturating_sub(1).min(16)));
    doubled
        .min(LONGEST_RETRY)
        .min((period / 4).max(Duration::from_secs(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_700_000_000 / 300 * 300 + second).unwrap()
    }

    fn agenda() -> Agenda {
        Agenda::new(
            Schedule::parse("*/5 * * * *").unwrap(),
            TimeZone::UTC,
            at(10),
        )
    }

    #[test]
    fn every_due_time_is_one_run() {
        let mut agenda = agenda();
        assert_eq!(agenda.ask(at(10)), Next::Wait(LOOK_AGAIN));
        assert_eq!(agenda.ask(at(295)), Next::Wait(Duration::from_secs(5)));
        assert_eq!(agenda.ask(at(300)), Next::Run(at(300)));
        assert_eq!(agenda.ask(at(301)), Next::Wait(LOOK_AGAIN));
        assert_eq!(agenda.ask(at(600)), Next::Run(at(600)));
    }

    #[test]
    fn a_clock_that_jumps_an_hour_forward_gives_one_run_and_goes_on() {
        let mut agenda = agenda();
        assert_eq!(agenda.ask(at(3905)), Next::Run(at(300)));
        assert_eq!(agenda.ask(at(3906)), Next::Wait(LOOK_AGAIN));
        assert_eq!(agenda.ask(at(4200)), Next::Run(at(4200)));
    }

    #[test]
    fn a_clock_that_jumps_an_hour_back_does_not_stop_the_runs_for_an_hour() {
        let mut agenda = agenda();
        assert_eq!(agenda.ask(at(300)), Next::Run(at(300)));
        assert_eq!(agenda.ask(at(301 - 3600)), Next::Wait(LOOK_AGAIN));
        assert_eq!(agenda.ask(at(600 - 3600)), Next::Run(at(600 - 3600)));
    }

    #[test]
    fn a_missed_run_is_noticed() {
        let agenda = agenda();
        assert!(agenda.missed(None, at(10)));
        assert!(agenda.missed(Some(at(-301)), at(10)));
        assert!(!agenda.missed(Some(at(5)), at(10)));
    }

    #[test]
    fn retries_back_off_inside_the_period() {
        let period = Duration::from_secs(300);
        let delays: Vec<_> = (1..=6).map(|n| retry_delay(n, period).as_secs()).collect();
        assert_eq!(delays, [5, 10, 20, 40, 75, 75]);
        assert_eq!(retry_delay(40, Duration::from_secs(86_400)).as_secs(), 300);
        assert_eq!(retry_delay(3, Duration::from_secs(2)).as_secs(), 1);
    }
}
