//! What the operator reports.

pub(crate) mod conditions;
pub(crate) mod copies;
pub mod events;
mod operator_problem;
pub mod outcome;
pub mod overview;
pub mod runbook;
pub mod state;
mod upgrade;
pub mod writes;
