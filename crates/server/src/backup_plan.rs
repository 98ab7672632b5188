//! Defines the backup schedule and retention policy, which come from flags or a `Backup` resource.

use jiff::tz::TimeZone;
use policy::retention::tiers::RetentionConfig;
use policy::schedule::cron::Schedule;

/// The origin of the backups that a server takes on its own schedule.
pub(crate) const DEFAULT_ORIGIN: &str = "default";

/// Whether and how the server currently takes backups.
#[derive(Debug, Clone, Default)]
pub enum BackupPlan {
    On(ScheduleAndRetention),
    /// Backups are disabled for the given reason.
    Off(String),
    /// The configuration has not been read yet.
    #[default]
    Loading,
}

#[derive(Debug, Clone)]
pub struct ScheduleAndRetention {
    /// The schedule as the user wrote it.
    pub schedule_text: String,
    pub schedule: Schedule,
    pub zone: TimeZone,
    pub keep: RetentionConfig,
}

impl BackupPlan {
    pub(crate) fn settings(&self) -> Option<&ScheduleAndRetention> {
        match self {
            BackupPlan::On(settings) => Some(settings),
            BackupPlan::Off(_) | BackupPlan::Loading => None,
        }
    }

    /// Returns whether the plans are equivalent. Sending a new plan restarts the scheduler.
    #[cfg_attr(not(feature = "kubernetes"), allow(dead_code))]
    pub(crate) fn is_equivalent(&self, other: &BackupPlan) -> bool {
        match (self, other) {
            (BackupPlan::On(left), BackupPlan::On(other)) => {
                left.schedule_text == other.schedule_text
                    && left.zone == other.zone
                    && left.keep == other.keep
            }
            (BackupPlan::Off(left), BackupPlan::Off(other)) => left == other,
            _ => false,
        }
    }
}
