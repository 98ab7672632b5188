//! What the operator reports.

pub mod conditions;
pub mod events;
mod offsite;
mod operator_problem;
pub mod outcome;
pub mod overview;
pub mod runbook;
mod upgrade;
pub mod write_check;
