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

pub mod block_hashes;
pub mod disk_usage;
mod entry;
mod error;
pub mod file_names;
mod filesystem;
mod imported_backups;
pub(crate) mod lock_file;
mod repository;
mod retention_candidates;
mod server_lock;
mod single_backup;
pub(crate) mod snapshot_read_tracker;
mod spare_file;
mod staging;
pub mod stored_backup;

pub use entry::{RepositoryEntry, RepositoryEntryKind, candidate_from_metadata, describe_imported};
pub use error::{BackupFileError, RepositoryError};
pub use file_names::{format_backup_name, parse_backup_time};
pub use filesystem::{FilesystemSpace, supports_reflinks};
pub use imported_backups::LocalOrImported;
pub(crate) use imported_backups::UNKNOWN_REPOSITORY;
pub use repository::{CrashCleanupOutcome, DEFAULT_ROOT, LockedRepository, Repository};
pub use server_lock::ServerLock;
pub use staging::StagingDir;
pub(crate) use stored_backup::MAX_METADATA_BYTES;
pub use stored_backup::StoredBackup;
