//! Takes a backup of one etcd member, verifies it and publishes it in the backup directory.
//!
//! A backup is published only after verification has confirmed the complete snapshot, the bytes on
//! disk, every page, every record, and all changes that the cluster had committed before the run
//! began. Without quorum the run continues and the metadata says so, because after a disaster the
//! member's own data is needed most.
//!
//! A run owns only its arguments, so the backup server, the `backup` command and a Job all take
//! backups in the same way. Long operations ask their monitor whether to continue, which is how
//! SIGTERM ends them.
//!
//! A backup is flagged as not restorable by the same check that a restore applies.
//!
//! - [`node`]: discovers what to back up on this node.
//! - `runner`: runs the stages in order.
//! - `reclaim`, `space_guard`: free disk space beforehand, and protect the reserve while writing.
//! - `source`, `snapshot_writer`, `base_snapshot`: write the snapshot, sharing unchanged pages with
//!   an earlier one.
//! - `side_queries`, [`quota`], `v2_data`: query the member while the snapshot is taken.
//! - `verify`, `commit`, `logbook`: verify the snapshot, write its metadata and record the result.
//! - [`change_feed`]: feeds the change log between backups.

mod archive;
mod base_snapshot;
pub mod change_feed;
mod commit;
mod error;
mod events;
mod logbook;
pub mod node;
pub mod quota;
mod read_back;
mod reclaim;
mod resource_sizes;
mod run_state;
mod runner;
mod settings;
mod side_queries;
mod snapshot_writer;
mod source;
mod space_guard;
pub mod stop;
mod timings;
mod v2_data;
mod verify;

pub use error::BackupRunError;
pub use events::BackupRunEvent;
pub use runner::{BackupRunner, PublishedBackup};
pub use settings::BackupRunSettings;
