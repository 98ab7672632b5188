//! Runs background tasks alongside the main loop. Their failures never fail a backup.

pub(crate) mod change_log;
pub(crate) mod defrag;
pub(crate) mod drill;
pub(crate) mod log_verification;
pub(crate) mod recovery_point;
pub(crate) mod scrub;
pub(crate) mod unscheduled_backups;
pub(crate) mod upgrade_readiness;
