//! Reconstructs the keyspace at a point in time from the local backups and the change log.
//!
//! A backup record whose revision is not after that point has not changed since. A later backup
//! therefore supplies the unchanged keys, and the change log supplies the rest.

mod change_history;
mod deletion_search;
mod error;
mod on_disk_key_set;
mod source_selection;
mod view;

pub use change_history::{ChangeHistory, HistoryGap, KeyChange};
pub use deletion_search::{AccidentalDeletionClassifier, AccidentalDeletionVerdict, LastDeletion};
pub use error::StateViewError;
pub use on_disk_key_set::{OnDiskKeySet, OnDiskKeySetBuilder};
pub use source_selection::KeyScope;
pub use view::{PastKeyValue, StateUncertainty, StateView};
