//! Whether a snapshot is intact, today and when it is read again.
//!
//! - [`verify`]: all checks of a file or a backup. `hash_comparison`: one more, against the member.
//! - `report`, `snapshot_facts`: what they found, for people and for the record.
//! - `packed`: a snapshot that is compressed.
//! - [`scrub`]: kept backups are read again, and repaired.

mod bytes;
pub(crate) mod digest;
pub(crate) mod hash_comparison;
pub(crate) mod packed;
mod report;
pub mod scrub;
pub(crate) mod snapshot_facts;
pub mod verify;
pub(crate) mod zip;
