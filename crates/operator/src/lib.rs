//! Creates the workloads that take backups in a cluster, and reports the state of those backups.
//!
//! Each controller reads from the cache, builds the desired objects, applies them and reports a
//! status. Only the replica that holds the Lease runs the controllers.
//!
//! A replica that cannot renew the Lease exits, which is the only way to guarantee that it stops
//! writing. Object names are derived from the request, so a retry never creates a duplicate. A CRD
//! that other software installed is checked for compatibility but never modified, and each
//! `Backup`'s settings are saved in a ConfigMap in case that CRD is replaced or removed.

mod cache;
mod context;
mod controllers;
pub mod export;
#[cfg(test)]
mod fake_api_server;
pub mod install;
pub mod metrics_state;
pub mod options;
pub mod request_backup;
pub mod run;
mod workloads;
