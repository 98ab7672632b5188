//! Point-in-time recovery: moves a backup to another revision.

mod base_backup;
pub(crate) mod describe;
pub(crate) mod find;
pub(crate) mod member_agreement;
mod nearest;
pub(crate) mod recovery_window;
mod roll_back;
pub(crate) mod roll_forward;
