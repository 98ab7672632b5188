//! Lists the off-site backups at a destination and determines which of them can be restored.

pub mod cluster_backups;
pub(crate) mod creation_times;
pub mod filter;
pub mod listing;
pub mod restorability;
