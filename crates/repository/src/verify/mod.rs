//! Verifies that snapshots and backups are intact.
//!
//! - [`snapshot`]: runs all checks of a file or a backup, using [`checksums`] and
//!   [`hash_comparison`].
//! - [`report`], [`snapshot_facts`]: the results, for output and for the metadata.
//! - [`archives`]: extracts compressed snapshots.
//! - [`scrub`]: rereads and repairs retained backups.

pub mod archives;
pub mod checksums;
pub mod hash_comparison;
pub mod report;
pub mod scrub;
pub mod snapshot;
pub mod snapshot_facts;
pub(crate) mod zip;
