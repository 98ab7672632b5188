//! Writes and reads the status of an installation.
//!
//! - [`conditions`], [`events`], [`etcd_backup_outcome`]: status conditions and Kubernetes Events.
//! - [`overview`], [`etcd_write_check`]: the data that `status` prints.
//! - [`runbook`]: the data for the printable runbook.

pub mod conditions;
pub mod etcd_backup_outcome;
pub mod etcd_write_check;
pub mod events;
mod operator_problem;
pub mod overview;
pub mod runbook;
mod warnings;
