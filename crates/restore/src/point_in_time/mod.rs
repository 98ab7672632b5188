//! Implements point-in-time recovery, which moves a backup to another revision.

pub(crate) mod caveats;
pub(crate) mod log_continuation;
pub(crate) mod recovery_window;
pub(crate) mod resolve_target;
pub(crate) mod roll_database;
