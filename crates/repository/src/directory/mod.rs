//! Stores backups in a directory, with one subdirectory each. `docs/reference/backup-format.md`
//! describes the layout.
//!
//! A backup run works in a hidden directory that a single rename publishes, so every listed backup
//! is complete. The next run removes whatever a crash leaves behind.
//!
//! Reading or holding a backup needs no lock. All other changes require [`LockedRepository`].
//!
//! Listing and retention trust the metadata, and check only that the files exist and the snapshot
//! has the right length, because reading every backup each time would disturb etcd.
//!
//! - [`mod@backup`], [`names`]: a backup's files and their names.
//! - [`block_hashes`]: a hash for each block of a snapshot.
//! - [`disk_use`]: the disk usage of backups that share space.

pub mod backup;
pub mod block_hashes;
mod candidates;
pub(crate) mod compared_pages;
pub mod disk_use;
mod entry;
mod error;
mod free_space;
mod handle;
pub(crate) mod lock_file;
pub mod names;
mod provenance;
mod server_lock;
mod staging;
mod tmpfs;

pub(crate) use backup::MAX_METADATA_BYTES;
pub use backup::StoredBackup;
pub use entry::{EntryKind, RepositoryEntry, candidate_from_metadata, describe_imported};
pub use error::{BackupFileError, RepositoryError};
pub use free_space::FilesystemSpace;
pub use handle::{DEFAULT_ROOT, LockedRepository, Repository, SweepOutcome};
pub use names::{format_backup_name, parse_backup_time};
pub use provenance::Provenance;
pub(crate) use provenance::UNKNOWN_REPOSITORY;
pub use server_lock::ServerLock;
pub use staging::StagingDir;
