//! Uploads backups from a node, and repairs what the object store has lost.
//!
//! [`latest_backup`] chooses the backup, [`backup`] uploads it, and [`health`] reports losses. Each
//! upload first reconciles the local state with the store and scrubs some objects.

pub mod backup;
pub mod health;
pub mod latest_backup;
pub mod logbook;
mod previous_cluster;
mod reconcile;
mod scrub;
mod source_check;
mod untracked;
