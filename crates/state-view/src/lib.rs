//! Reconstructs the keyspace at a point in time from the local backups and the change log.
//!
//! A backup record whose revision is not after that point has not changed since. A later backup
//! therefore supplies the unchanged keys, and the change log supplies the rest.
//!
//! - `sources`: resolves a point in time and chooses the backup and log segments to read.
//! - `view`: reads the keys at that point.
//! - `changes`: lists the changes to keys.
//! - `deletions`: finds the point just before a deletion.
//! - `key_set`: stores sets that may not fit in memory.

mod changes;
mod deletions;
mod error;
mod key_set;
mod sources;
mod view;

pub use changes::{ChangeHistory, HistoryGap, KeyChange};
pub use deletions::{DeletionFilter, DeletionRelevance, LastDeletion};
pub use disk::scratch_file::ScratchDir;
pub use error::StateViewError;
pub use etcd_file::sorter;
pub use key_set::{KeySet, KeySetBuilder};
pub use sources::{KeyScope, RequestedPoint};
pub use view::{PastKeyValue, StateUncertainty, StateView};
