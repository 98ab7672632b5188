//! Lists the off-site backups at a destination and determines which of them can be restored.
//!
//! [`backups`] produces a listing, [`filter`] narrows it, [`cluster_backups`] groups it, and
//! [`restorability`] checks it.

pub mod backups;
pub mod cluster_backups;
pub(crate) mod creation_times;
pub mod filter;
pub mod restorability;
pub mod restorability_report;
