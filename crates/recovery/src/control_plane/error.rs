//! Why a step on a node failed.

use crate::journal::JournalError;
use std::io;
use std::path::{Path, PathBuf};

/// Why a step on a node failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The journal can't be used.
    #[error("cannot use {path}: {problem}")]
    Journal {
        /// The journal.
        path: PathBuf,
        /// What is wrong with it.
        problem: JournalError,
    },
    /// Another process works on the node.
    #[error("another cluster-restore process is running on this node; wait for it to finish")]
    Busy,
    /// Another process worked on the node.
    #[error(
        "another cluster-restore process modified this node after this command started; run \
         `etcd-lifeboat cluster-restore` to see the node's current state"
    )]
    Changed,
    /// Two files where one was expected.
    #[error(
        "cannot move {one} to {other}: the destination already exists. Decide which one to \
         keep, move the other elsewhere, and try again"
    )]
    Both {
        /// One of them.
        one: PathBuf,
        /// The other one.
        other: PathBuf,
    },
    /// What should be moved is not there.
    #[error(
        "cannot move {path}: it does not exist and is not already at the destination. It may have \
         been deleted"
    )]
    Gone {
        /// Where it was expected.
        path: PathBuf,
    },
    /// A command failed.
    #[error("`{command}` failed: {problem}")]
    Command {
        /// The command.
        command: String,
        /// What it said.
        problem: String,
    },
    /// The operating system failed.
    #[error("cannot {action} {path}: {source}")]
    Io {
        /// What was attempted.
        action: &'static str,
        /// Where.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
}

impl NodeError {
    pub(super) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> NodeError {
        let path = path.to_path_buf();
        move |source| NodeError::Io {
            action,
            path,
            source,
        }
    }
}
