//! Stores backups in a directory, with one subdirectory each. `docs/reference/backup-format.md`
//! describes the layout.
//!
//! A backup run works in a hidden directory that a single rename publishes, so every listed backup
//! is complete. The next run removes whatever a crash leaves behind.
//!
//! Reading or holding a backup needs no lock. All other changes require [`Locked`].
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

pub use backup::Backup;
pub(crate) use backup::MAX_RECORD_BYTES;
pub use entry::{Entry, Kind, candidate_of, describe_imported};
pub use error::{BackupFileError, RepositoryError};
pub use free_space::Space;
pub use handle::{DEFAULT_ROOT, Locked, Repository, Swept};
pub use names::{name_of, time_of_name};
pub use provenance::Provenance;
pub(crate) use provenance::UNKNOWN_REPOSITORY;
pub use server_lock::Seat;
pub use staging::Staging;
