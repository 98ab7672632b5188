//! Communicates with the Kubernetes API server: watches the `Backup` and reports status.

pub(crate) mod backup_watch;
pub(crate) mod credential;
pub(crate) mod node_backup;
pub(crate) mod volume_status;
