//! What the cluster had stored at a moment: out of the backups on this disk and the change log beside them.
//!
//! - `moment`: which revision a time has, and which backup is read for it.
//! - `state`: the keys at that revision.
//! - `changes`: what has changed since. `deletions`: the moment before something was deleted.
//! - `key_set`: sets that can be larger than memory.
//!
//! A record in a backup whose revision is not after the moment has not changed since then. So a backup that is newer than the moment answers for all that
//! stayed as it was, and the change log for all that has changed.

mod changes;
mod deletions;
mod error;
mod key_set;
mod sources;
mod view;

pub use changes::{Change, Changes, Gap};
pub use deletions::{Counts, LastDeletion, Selects};
pub use disk::scratch_file::ScratchDir;
pub use error::PastError;
pub use etcd_file::sorter;
pub use key_set::{KeySet, KeySetBuilder};
pub use sources::{About, When};
pub use view::{Found, Past, Unsure};
