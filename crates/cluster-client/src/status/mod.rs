//! Writes and reads the status of an installation.

pub mod conditions;
pub mod etcd_backup_outcome;
pub mod etcd_write_check;
pub mod events;
pub mod member_readiness;
mod operator_problem;
pub mod overview;
pub mod recovery_points;
pub mod runbook;
mod warnings;
