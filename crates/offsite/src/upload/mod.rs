//! Uploads backups from a node, and repairs what the object store has lost.
//!
//! Each upload first reconciles the local state with the store and scrubs some objects.

pub mod backup;
pub mod health;
mod local_integrity_check;
pub mod node_uploader;
mod previous_cluster_backup;
mod scrub;
pub(crate) mod state_reconciliation;
mod untracked_backups;
