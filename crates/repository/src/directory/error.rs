//! Defines the errors of repository operations.

use std::io;
use std::path::{Path, PathBuf};

/// Why a file of a backup is unreadable or corrupt.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BackupFileError(pub(crate) String);

impl BackupFileError {
    pub(crate) fn in_file<E: std::fmt::Display>(file: &str) -> impl FnOnce(E) -> Self {
        move |error| BackupFileError(format!("{file}: {error}"))
    }
}

#[derive(Debug, thiserror::Error)]
pub enum RepositoryError {
    #[error("cannot {operation} {path}: {source}")]
    Io {
        operation: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("{root} is not a directory: either the path is wrong or no backup has been taken yet")]
    NotADirectory { root: PathBuf },
    #[error(
        "{path} is in use by another process; try again later. Only one operation can use a \
         backup directory at a time"
    )]
    Locked { path: PathBuf },
    #[error(
        "backup {name:?} not found in {root}; run `etcd-lifeboat list` to see the available backups"
    )]
    NoBackup { root: PathBuf, name: String },
}

impl RepositoryError {
    pub fn io(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| RepositoryError::Io {
            operation,
            path: path.into(),
            source,
        }
    }

    pub fn is_disk_full(&self) -> bool {
        matches!(self, RepositoryError::Io { source, .. } if source.kind() == io::ErrorKind::StorageFull)
    }
}
