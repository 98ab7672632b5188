//! Defines the backup schedule and retention policy, which come from flags or a `Backup` resource.

use jiff::tz::TimeZone;
use policy::retention::tiers::Keep;
use policy::schedule::cron::Schedule;

/// The origin of the backups that a server takes on its own schedule.
pub(crate) const ORIGIN: &str = "default";

/// Whether and how the server currently takes backups.
#[derive(Debug, Clone)]
pub enum Plan {
    On(Settings),
    /// Backups are disabled for the given reason.
    Off(String),
    /// The configuration has not been read yet.
    Reading,
}

/// The backup schedule and retention policy.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The schedule as the user wrote it.
    pub schedule_text: String,
    pub schedule: Schedule,
    pub zone: TimeZone,
    pub keep: Keep,
}

impl Plan {
    pub(crate) fn settings(&self) -> Option<&Settings> {
        match self {
            Plan::On(settings) => Some(settings),
            Plan::Off(_) | Plan::Reading => None,
        }
    }

    /// Returns whether the plans are equivalent. Sending a new plan restarts the scheduler.
    #[cfg_attr(not(feature = "kubernetes"), allow(dead_code))]
    pub(crate) fn is_same(&self, other: &Plan) -> bool {
        match (self, other) {
            (Plan::On(one), Plan::On(other)) => {
                one.schedule_text == other.schedule_text
                    && one.zone == other.zone
                    && one.keep == other.keep
            }
            (Plan::Off(one), Plan::Off(other)) => one == other,
            _ => false,
        }
    }
}
