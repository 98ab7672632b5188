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

pub mod change_feed;
mod control_plane_archive;
mod error;
mod events;
mod finalize_backup;
mod logbook;
mod metadata_queries;
pub mod node_discovery;
mod persistent_state;
pub mod quota;
mod read_back;
mod reclaim_space;
mod reflink_base;
mod resource_sizes;
mod run_context;
mod runner;
mod settings;
mod snapshot_attempt;
mod snapshot_source;
mod snapshot_writer;
pub mod stop_signal;
mod verify;

pub use error::BackupRunError;
pub use events::BackupRunEvent;
pub use reclaim_space::has_space_beside_backup;
pub use run_context::BackupRunner;
pub use runner::PublishedBackup;
pub use settings::{BackupRunSettings, ChangeFeedSettings};
pub use snapshot_source::file_mismatch::file_copy_mismatch;
