//! Defines the errors of operations on a node's files and services.

use crate::journal::JournalError;
use std::io;
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
pub enum ControlPlaneError {
    #[error("cannot use {path}: {problem}")]
    Journal {
        path: PathBuf,
        problem: JournalError,
    },
    #[error(
        "another cluster-restore or recover process is running on this node; wait for it to finish"
    )]
    Busy,
    #[error(
        "another cluster-restore process modified this node after this command started; run \
         `etcd-lifeboat cluster-restore` to see the node's current state"
    )]
    Changed,
    #[error(
        "cannot move {from} to {to}: the destination already exists. Decide which one to \
         keep, move the other elsewhere, and try again"
    )]
    DestinationExists { from: PathBuf, to: PathBuf },
    #[error(
        "cannot move {path}: not found at either the source or the destination. It may have been \
         deleted"
    )]
    Missing { path: PathBuf },
    #[error("`{command}` failed: {problem}")]
    Command { command: String, problem: String },
    #[error("cannot {action} {path}: {source}")]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
}

impl ControlPlaneError {
    pub(super) fn destination_exists(from: &Path, to: &Path) -> Self {
        let (from, to) = (from.into(), to.into());
        Self::DestinationExists { from, to }
    }

    pub(super) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_path_buf();
        move |source| Self::Io {
            action,
            path,
            source,
        }
    }
}
