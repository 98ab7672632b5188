//! Implements the journaled operations of `cluster-restore`.

pub(crate) mod fence;
mod follow_up_instructions;
pub(crate) mod join_and_resume;
mod join_steps;
mod new_machine_steps;
mod new_member_plan;
pub(crate) mod planned_restore;
pub(crate) mod restore;
pub(crate) mod restore_new_machine;
pub(crate) mod rollback;
mod step_runner;
