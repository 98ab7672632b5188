//! Communicates with the Kubernetes API server: watches the `Backup` and reports status.

pub(crate) mod backup_watch;
pub(crate) mod node_backup_status;
mod recovery_point_status;
pub(crate) mod sidecar_credential;
