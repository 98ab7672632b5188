//! Implements the journaled operations of `cluster-restore`.
//!
//! - `restore`, `fence`, `join_and_resume`, `rollback`: the entry points.
//! - `step_runner`, `join_steps`: the idempotent steps that a journal drives.
//! - `new_member_plan`, `follow_up_instructions`, `logbook_entry`: the new member's plan, user
//!   guidance and the audit trail.

pub(crate) mod fence;
mod follow_up_instructions;
pub(crate) mod join_and_resume;
mod join_steps;
mod logbook_entry;
mod new_member_plan;
pub(crate) mod restore;
pub(crate) mod rollback;
mod step_runner;
