//! Communicates with the Kubernetes API server: watches the `Backup` and reports status.

pub(crate) mod backup_watch;
pub(crate) mod node_backup_status;
pub(crate) mod sidecar_credential;
