//! Verifies that snapshots and backups are intact.

pub mod changes;
pub mod checksums;
pub mod extract_snapshot;
pub mod hashkv_comparison;
pub mod read_back;
pub mod report;
pub mod scrub;
pub mod snapshot;
pub(crate) mod zip;
