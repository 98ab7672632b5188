//! Implements point-in-time recovery, which moves a backup to another revision.
//!
//! `find` resolves a time or revision to a backup, and `roll_forward` or `roll_back` rewrites the
//! database. `recovery_window` lists the restorable ranges.

mod base_backup;
pub(crate) mod describe;
pub(crate) mod find;
pub(crate) mod member_agreement;
pub(crate) mod recovery_window;
mod roll_back;
pub(crate) mod roll_forward;
