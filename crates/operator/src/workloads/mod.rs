//! Builds the workloads that take backups, using pure functions and typed objects so that a
//! misspelled field does not compile.

pub(crate) mod cron_job;
pub(crate) mod daemon_set;
pub(crate) mod drill_job;
pub(crate) mod job;
pub(crate) mod pod_spec;
pub(crate) mod secure_metrics;
pub(crate) mod volume_stateful_set;
