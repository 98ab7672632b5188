//! Why a backup does not go from one place to another.

use crate::directory::RepositoryError;
use crate::verify::snapshot::VerifyError;
use disk::regular_file::OpenError;
use std::io;
use std::path::{Path, PathBuf};
use text::size::mib;

/// Why a backup could not be sent or received.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// No backup has this name.
    #[error("backup {name:?} not found in {root}; available backups: {there}")]
    NoBackup {
        /// The repository.
        root: PathBuf,
        /// The requested name.
        name: String,
        /// The existing backups.
        there: String,
    },
    /// The repository has no proven backup.
    #[error("no verified backup in {root}")]
    NoneProven {
        /// The repository.
        root: PathBuf,
    },
    /// The only verified backups in the repository were made elsewhere.
    #[error(
        "{root} contains no verified backup taken by this node, only imported backups: \
         {imported}. Take a backup first. If you moved the backup directory, also move its \
         .repository.json file, which identifies this node's own backups"
    )]
    OnlyImported {
        /// The repository.
        root: PathBuf,
        /// The imported backups.
        imported: String,
    },
    /// The repository cannot be read.
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    /// A file of the backup cannot be read.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The backup cannot be written to the output.
    #[error("cannot send backup {name}: {source}")]
    Send {
        /// The backup.
        name: String,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The received data is not a valid backup.
    #[error("the received backup is invalid: {0}")]
    Broken(String),
    /// The received data ended too early: the connection broke, or the sender stopped.
    #[error("the received backup is incomplete: {0}")]
    Cut(String),
    /// A file or directory with the backup's name exists.
    #[error("{place} already exists; remove it or choose another directory with --to")]
    There {
        /// The path that exists.
        place: PathBuf,
    },
    /// Not enough space for the backup.
    #[error(
        "not enough space in {place}: {} free, but {file} needs {}; choose another \
         directory with --to", mib(*.free_bytes), mib(*.size_bytes)
    )]
    Short {
        /// The target directory.
        place: PathBuf,
        /// The file that does not fit.
        file: String,
        /// The size of the file, in bytes.
        size_bytes: u64,
        /// Free bytes.
        free_bytes: u64,
    },
    /// The backup cannot be written.
    #[error("cannot {what} {path}: {source}")]
    Write {
        /// The operation as a verb, such as `create`.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The received backup cannot be verified.
    #[error(transparent)]
    Verify(#[from] VerifyError),
}

impl TransferError {
    pub(super) fn write(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| TransferError::Write {
            what,
            path: path.into(),
            source,
        }
    }
}
