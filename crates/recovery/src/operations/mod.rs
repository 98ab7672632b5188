//! Implements the journaled operations of `cluster-restore`.
//!
//! - `restore`, `fence`, `resume`, `rollback`: the entry points.
//! - `steps`, `join`: the idempotent steps that a journal drives.
//! - `member_plan`, `next_steps`, `logbook`: the new member's plan, user guidance and the audit
//!   trail.

pub(crate) mod fence;
mod join;
mod logbook;
mod member_plan;
mod next_steps;
pub(crate) mod restore;
pub(crate) mod resume;
pub(crate) mod rollback;
mod steps;
