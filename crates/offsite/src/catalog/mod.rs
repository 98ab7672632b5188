//! Lists the off-site backups at a destination and determines which of them can be restored.

pub mod backups;
pub mod cluster_backups;
pub mod filter;
pub mod restorability;
pub mod restorability_report;
