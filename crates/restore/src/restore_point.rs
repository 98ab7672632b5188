//! A moment of a cluster that is restored: a backup, and the changes of the change log since.

use jiff::Timestamp;
use repository::timeline::IncarnationSpan;
use std::path::PathBuf;
use text::shell::ShellCommand;

/// Which moment is wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wanted {
    Time(Timestamp),
    Revision(i64),
}

impl Wanted {
    /// The flag of `restore` that means it.
    pub fn flag(self) -> ShellCommand {
        match self {
            Wanted::Time(time) => ShellCommand::fragment().option("--at", format!("{time:.0}")),
            Wanted::Revision(revision) => {
                ShellCommand::fragment().option("--at-revision", revision)
            }
        }
    }
}

/// How a backup becomes the state at another revision: a later one through the change log, or an
/// earlier one through its own uncompacted history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestorePoint {
    /// The repository with the change log.
    pub repository: PathBuf,
    /// The number of the life of the cluster in the change log.
    pub life: u64,
    /// The last revision that is restored.
    pub revision: i64,
}

/// What a moment is restored from.
#[derive(Debug, Clone)]
pub struct FoundPoint {
    pub backup: PathBuf,
    /// The changes after the backup. `None` if it is of this moment.
    pub point: Option<RestorePoint>,
    pub revision: i64,
    /// The last known time at which the cluster was there.
    pub at: Option<Timestamp>,
    /// Whether the backup is newer, and has the revision in its uncompacted history.
    pub is_in_history: bool,
    /// What the log has after it.
    pub lost: Option<Lost>,
    /// Which life of the cluster it is of, if not of the running one.
    pub life: Option<IncarnationSpan>,
    /// Another life that had the same revision with other data, and cannot be brought back to it.
    pub other: Option<IncarnationSpan>,
}

/// What came after a moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lost {
    /// Number of transactions.
    pub changes: i64,
    /// When the newest of them were read.
    pub until: Timestamp,
    /// Whether etcd was restored or emptied since, so that even more is lost.
    pub is_earlier_life: bool,
}
