//! Implements point-in-time recovery, which moves a backup to another revision.
//!
//! `resolve_target` resolves a time or revision to a backup, and `roll_forward` or `roll_back` rewrites the
//! database. `recovery_window` lists the restorable ranges.

mod base_backup;
pub(crate) mod changes_digest;
pub(crate) mod describe;
pub(crate) mod recovery_window;
pub(crate) mod resolve_target;
mod roll_back;
pub(crate) mod roll_forward;
