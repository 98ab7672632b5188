//! Whether a snapshot is intact, today and when it is read again.
//!
//! - [`verify`]: all checks of a file or a backup. `hash_comparison`: one more, against the member.
//! - `report`, `snapshot_facts`: what they found, for people and for the record.
//! - `packed`: a snapshot that is compressed.
//! - [`scrub`]: kept backups are read again, and repaired.

pub mod archives;
pub mod checksums;
pub mod digest;
pub mod hash_comparison;
pub mod report;
pub mod scrub;
pub mod snapshot;
pub mod snapshot_facts;
pub(crate) mod zip;
