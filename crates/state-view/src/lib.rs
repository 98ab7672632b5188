//! Reconstructs the keyspace at a point in time from the local backups and the change log.
//!
//! A backup record whose revision is not after that point has not changed since. A later backup
//! therefore supplies the unchanged keys, and the change log supplies the rest.
//!
//! - `source_selection`: resolves a point in time and chooses the backup and log segments to read.
//! - `view`: reads the keys at that point.
//! - `change_history`: lists the changes to keys.
//! - `deletion_search`: finds the point just before a deletion.
//! - `on_disk_key_set`: stores sets that may not fit in memory.

mod change_history;
mod deletion_search;
mod error;
mod on_disk_key_set;
mod source_selection;
mod view;

pub use change_history::{ChangeHistory, HistoryGap, KeyChange};
pub use deletion_search::{AccidentalDeletionClassifier, AccidentalDeletionVerdict, LastDeletion};
pub use disk::scratch_file::ScratchDir;
pub use error::StateViewError;
pub use etcd_file::external_sort;
pub use on_disk_key_set::{OnDiskKeySet, OnDiskKeySetBuilder};
pub use source_selection::{KeyScope, RequestedPoint};
pub use view::{PastKeyValue, StateUncertainty, StateView};
