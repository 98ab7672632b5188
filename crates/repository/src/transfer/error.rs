//! Defines the error type for backup transfers.

use crate::directory::RepositoryError;
use crate::verify::snapshot::VerifyError;
use disk::regular_file::FileOpenError;
use std::io;
use std::path::PathBuf;
use text::display::mib;

#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    #[error("backup {name:?} not found in {root}; available backups: {available}")]
    NoBackup {
        root: PathBuf,
        name: String,
        /// The names of the available backups.
        available: String,
    },
    #[error("no verified backup in {root}")]
    NoneVerified { root: PathBuf },
    #[error(
        "{root} contains no verified backup taken by this node, only imported backups: \
         {imported}. Take a backup first. If you moved the backups from another directory, also \
         move that directory's .repository.json file, which identifies this node's own backups"
    )]
    OnlyImported { root: PathBuf, imported: String },
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error(transparent)]
    Open(#[from] FileOpenError),
    #[error("cannot send backup {name}: {source}")]
    Send { name: String, source: io::Error },
    #[error("the received backup is invalid: {0}")]
    Broken(String),
    /// The received data ended too early: the connection broke, or the sender stopped.
    #[error("the received backup is incomplete: {0}")]
    Truncated(String),
    #[error("{path} already exists; remove it or choose another directory with --to")]
    AlreadyExists { path: PathBuf },
    #[error(
        "not enough space in {path}: {} free, but {file} needs {}; choose another \
         directory with --to", mib(*.free_bytes), mib(*.size_bytes)
    )]
    NoSpace {
        path: PathBuf,
        file: String,
        size_bytes: u64,
        free_bytes: u64,
    },
    #[error(transparent)]
    Verify(#[from] VerifyError),
}
