//! Lists the off-site backups at a destination and determines which of them can be restored.
//!
//! [`filter`] narrows a listing, [`cluster_backups`] groups it, and [`restorability`] checks it.

pub mod cluster_backups;
pub(crate) mod creation_times;
pub mod filter;
pub mod listing;
pub mod restorability;
