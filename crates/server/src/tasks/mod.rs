//! Runs background tasks alongside the main loop. Their failures never fail a backup.

mod catch_up_limit;
pub(crate) mod change_log;
pub(crate) mod defrag;
pub(crate) mod scrub;
pub(crate) mod upgrade_readiness;
