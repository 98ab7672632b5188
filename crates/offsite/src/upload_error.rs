//! Defines the errors of an upload.

use crate::store::StoreError;
use disk::regular_file::FileOpenError;
use jiff::SignedDuration;
use repository::directory::{RepositoryError, StoredBackup};
use std::io;
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Open(#[from] FileOpenError),
    #[error(transparent)]
    Locked(#[from] RepositoryError),
    #[error(transparent)]
    ChangeLog(#[from] repository::change_log::ChangeLogError),
    #[error("cannot prepare the changes in {dir} for upload: {source}")]
    Bundle {
        dir: PathBuf,
        source: change_log::MergeError,
    },
    #[error("cannot read backup {name}: {problem}")]
    Backup { name: String, problem: String },
    #[error("cannot write the upload state in {dir}: {source}")]
    State { dir: PathBuf, source: io::Error },
    #[error("cannot compress or encrypt the backup: {0}")]
    Seal(io::Error),
    #[error("cannot upload to {store}: this node's clock differs from the destination's by {}s, \
        so the backup would expire at the wrong time. Synchronize the node's clock", .skew.as_secs().abs())]
    Clock { store: String, skew: SignedDuration },
    #[error(
        "cannot upload to {store}: {} is no longer mounted; remount it. To store off-site \
         backups on the underlying disk instead, delete the state file {}", .mount.display(), .file.display()
    )]
    NotMounted {
        store: String,
        mount: PathBuf,
        file: PathBuf,
    },
    #[error("a different object named {name} already exists in {store}")]
    Taken { store: String, name: String },
    #[error("the upload was interrupted and will resume on the next attempt")]
    Stopped,
}

impl UploadError {
    pub(crate) fn backup(backup: &StoredBackup, problem: impl Into<String>) -> Self {
        UploadError::Backup {
            name: backup.name().into(),
            problem: problem.into(),
        }
    }

    pub(crate) fn state(dir: &Path) -> impl Fn(io::Error) -> Self + Copy {
        move |source| UploadError::State {
            dir: dir.into(),
            source,
        }
    }
}
