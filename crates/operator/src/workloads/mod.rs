//! Builds the workloads that take backups, using pure functions and typed objects so that a
//! misspelled field does not compile.
//!
//! `daemon_set`, `cron_job`, `job` and `volume_stateful_set` each build one kind of workload. The other
//! modules provide shared pod settings.

pub(crate) mod cron_job;
pub(crate) mod daemon_set;
pub(crate) mod job;
pub(crate) mod offsite_settings;
pub(crate) mod optional_secret_mount;
pub(crate) mod pod_spec;
pub(crate) mod retention_flags;
pub(crate) mod secure_metrics;
pub(crate) mod volume_stateful_set;
