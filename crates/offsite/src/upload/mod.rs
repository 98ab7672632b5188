//! Uploads backups from a node, and repairs what the object store has lost.

pub mod backup;
pub mod health;
pub mod latest_backup;
pub mod logbook;
mod previous_cluster;
mod reconcile;
mod scrub;
mod source_check;
mod untracked;
