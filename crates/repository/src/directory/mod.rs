//! Where backups are stored: a directory, with a directory for each backup.
//!
//! A run works in a hidden directory, which becomes the backup by one rename. So every listed backup is
//! complete. What a crash leaves over is hidden, and the next run removes it. `docs/reference/backup-format.md` has the layout.
//!
//! Reading, and holding a backup, need no lock. All other changes need the lock of the repository: [`Locked`].
//!
//! [`block_hashes`] has a hash for each block of a snapshot, and [`disk_use`] says what backups take that share their space.
//!
//! Lists and retention trust the record, and check only whether the files exist and have their length. To read all backups each time would
//! disturb etcd.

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
