//! Implements the long-running processes: [`backup_server`], `volume_copy_server` and `operator_server`.
//!
//! Each has a `run` function that takes plain options and logs through `tracing`. The caller sets
//! up the runtime, logging, signal handling and the sandbox.
//!
//! A panic in the backup server affects only its task: a backup is reported as failed, and a
//! background task is restarted. The operator, like a CLI command, exits on a panic, so that the
//! failure is noticed.

mod backup_metrics;
mod backup_plan;
pub mod backup_server;
#[cfg(feature = "kubernetes")]
mod cluster;
mod http;
mod main_loop;
#[cfg(feature = "kubernetes")]
mod operator_metrics;
#[cfg(feature = "kubernetes")]
pub mod operator_server;
mod run_failure;
mod state;
mod supervisor;
mod tasks;
#[cfg(feature = "offsite")]
mod upload;
#[cfg(feature = "kubernetes")]
pub mod volume_copy_server;

pub use backup_plan::{BackupPlan, ScheduleAndRetention};
#[cfg(feature = "kubernetes")]
pub use cluster::backup_watch::raise_oom_score;
#[cfg(feature = "kubernetes")]
pub use cluster::sidecar_credential::{SidecarCredentialError, SidecarKubeCredential};
#[cfg(feature = "kubernetes")]
pub use http::secure::{MetricsCertFiles, MetricsTlsConfig};
pub use state::drill::DrillMode;
pub use tasks::upgrade_readiness::UpgradeCheckFn;
#[cfg(feature = "offsite")]
pub use upload::config::{
    RecipientKeySource, UploadMode, UploadPlan, UploadScheduleError, parse_change_interval,
    parse_upload_schedule,
};
