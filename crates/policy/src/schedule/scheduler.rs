//! Decides whether a backup run is due, on a clock that may jump in either direction.
//!
//! The server polls every 10 s instead of sleeping until the next run, so a clock change neither
//! suspends backups nor duplicates them.

use crate::schedule::cron::Schedule;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Delay before the first retry of a failed run. It doubles with each further retry.
const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(5);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SchedulerAction {
    /// Start the run that was due at this time.
    Run(Timestamp),
    /// Wait this long, and then ask again.
    Wait(Duration),
    /// The schedule has no due time within five years.
    Never,
}

/// Yields each due time of a schedule once.
pub struct Scheduler {
    schedule: Schedule,
    zone: TimeZone,
    next: Option<Timestamp>,
}

impl Scheduler {
    /// Creates a scheduler whose first run is the first one due after `now`.
    #[must_use]
    pub fn new(schedule: Schedule, zone: TimeZone, now: Timestamp) -> Self {
        let next = schedule.next_after(now, &zone);
        Scheduler {
            schedule,
            zone,
            next,
        }
    }

    /// Returns the next due time, if there is one within five years.
    pub fn next_due(&self) -> Option<Timestamp> {
        self.next
    }

    /// Returns the interval between the next two due times, or 300 s if there are not two.
    #[must_use]
    pub fn period(&self, now: Timestamp) -> Duration {
        self.schedule
            .period(now, &self.zone)
            .unwrap_or(MAX_RETRY_DELAY)
    }

    /// Returns whether a run was missed since the newest backup started.
    pub fn has_missed_run(&self, newest: Option<Timestamp>, now: Timestamp) -> bool {
        match (self.schedule.last_due(now, &self.zone), newest) {
            (Some(due), Some(newest)) => newest < due,
            (_, None) => true,
            (None, Some(_)) => false,
        }
    }

    /// Returns the action for `now`. Several missed due times, as after a clock jump, yield one
    /// run.
    pub fn poll(&mut self, now: Timestamp) -> SchedulerAction {
        let Some(next) = self.next else {
            return SchedulerAction::Never;
        };
        if now >= next {
            self.next = self.schedule.next_after(now, &self.zone);
            return SchedulerAction::Run(next);
        }
        // If the clock was set back, follow the new clock.
        let by_this_clock = self.schedule.next_after(now, &self.zone);
        if by_this_clock < self.next {
            self.next = by_this_clock;
        }
        let until = self.next.map_or(POLL_INTERVAL, |next| {
            next.duration_since(now).try_into().unwrap_or(POLL_INTERVAL)
        });
        SchedulerAction::Wait(until.min(POLL_INTERVAL))
    }
}

/// Returns the exponential backoff after `failures` failures, capped at a quarter of the period.
#[must_use]
pub fn retry_delay(failures: u32, period: Duration) -> Duration {
    let doubled =
        INITIAL_RETRY_DELAY.saturating_mul(2u32.saturating_pow(failures.saturating_sub(1).min(16)));
    doubled
        .min(MAX_RETRY_DELAY)
        .min((period / 4).max(Duration::from_secs(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_700_000_000 / 300 * 300 + second).unwrap()
    }

    fn agenda() -> Scheduler {
        Scheduler::new(
            Schedule::parse("*/5 * * * *").unwrap(),
            TimeZone::UTC,
            at(10),
        )
    }

    #[test]
    fn every_due_time_is_one_run() {
        let mut agenda = agenda();
        assert_eq!(agenda.poll(at(10)), SchedulerAction::Wait(POLL_INTERVAL));
        assert_eq!(
            agenda.poll(at(295)),
            SchedulerAction::Wait(Duration::from_secs(5))
        );
        assert_eq!(agenda.poll(at(300)), SchedulerAction::Run(at(300)));
        assert_eq!(agenda.poll(at(301)), SchedulerAction::Wait(POLL_INTERVAL));
        assert_eq!(agenda.poll(at(600)), SchedulerAction::Run(at(600)));
    }

    #[test]
    fn forward_clock_jump_yields_one_run() {
        let mut agenda = agenda();
        assert_eq!(agenda.poll(at(3905)), SchedulerAction::Run(at(300)));
        assert_eq!(agenda.poll(at(3906)), SchedulerAction::Wait(POLL_INTERVAL));
        assert_eq!(agenda.poll(at(4200)), SchedulerAction::Run(at(4200)));
    }

    #[test]
    fn backward_clock_jump_does_not_delay_runs() {
        let mut agenda = agenda();
        assert_eq!(agenda.poll(at(300)), SchedulerAction::Run(at(300)));
        assert_eq!(
            agenda.poll(at(301 - 3600)),
            SchedulerAction::Wait(POLL_INTERVAL)
        );
        assert_eq!(
            agenda.poll(at(600 - 3600)),
            SchedulerAction::Run(at(600 - 3600))
        );
    }

    #[test]
    fn a_missed_run_is_noticed() {
        let agenda = agenda();
        assert!(agenda.has_missed_run(None, at(10)));
        assert!(agenda.has_missed_run(Some(at(-301)), at(10)));
        assert!(!agenda.has_missed_run(Some(at(5)), at(10)));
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
