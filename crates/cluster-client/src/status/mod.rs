//! Writes and reads the status of an installation.
//!
//! - [`conditions`], [`events`], [`outcome`]: status conditions and Kubernetes Events.
//! - [`overview`], [`write_check`]: the data that `status` prints.
//! - [`runbook`]: the data for the printable runbook.

pub mod conditions;
pub mod events;
mod offsite;
mod operator_problem;
pub mod outcome;
pub mod overview;
pub mod runbook;
mod upgrade;
pub mod write_check;
