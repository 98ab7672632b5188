//! Verifies that snapshots and backups are intact.
//!
//! - [`snapshot`]: runs all checks of a file or a backup, using [`checksums`] and
//!   [`hashkv_comparison`].
//! - [`report`]: the results, for output and for the metadata.
//! - [`extract_snapshot`]: extracts compressed snapshots.
//! - [`scrub`]: rereads and repairs retained backups.

pub mod checksums;
pub mod extract_snapshot;
pub mod hashkv_comparison;
pub mod report;
pub mod scrub;
pub mod snapshot;
pub(crate) mod zip;
