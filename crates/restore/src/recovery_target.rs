//! Defines the types that describe the target of a point-in-time recovery.

use jiff::Timestamp;
use repository::timeline::IncarnationSpan;
use std::path::PathBuf;
use text::shell::ShellCommand;

/// The time or revision that the user asked to restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecoveryTarget {
    Time(Timestamp),
    Revision(i64),
}

impl RecoveryTarget {
    /// Returns the equivalent flag of the `restore` command.
    pub fn flag(self) -> ShellCommand {
        match self {
            RecoveryTarget::Time(time) => {
                ShellCommand::fragment().option("--at", format!("{time:.0}"))
            }
            RecoveryTarget::Revision(revision) => {
                ShellCommand::fragment().option("--at-revision", revision)
            }
        }
    }
}

/// A revision to move a backup to: a later one through the change log, or an earlier one through
/// the backup's uncompacted history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PointInTimeRevision {
    /// The repository with the change log.
    pub repository: PathBuf,
    /// The incarnation number in the change log.
    pub incarnation: u64,
    /// The last revision that is restored.
    pub revision: i64,
}

/// A recovery target resolved to a backup and a revision.
#[derive(Debug, Clone)]
pub struct ResolvedRecoveryPoint {
    pub backup: PathBuf,
    /// `None` if the backup is already at `revision`.
    pub point: Option<PointInTimeRevision>,
    pub revision: i64,
    /// The last time that the cluster is known to have been at `revision`.
    pub at: Option<Timestamp>,
    /// Whether the backup is newer, and has the revision in its uncompacted history.
    pub is_in_history: bool,
    /// The logged changes after `revision`.
    pub lost: Option<LostChanges>,
    /// The incarnation of the recovery point, unless it is the current one.
    pub incarnation: Option<IncarnationSpan>,
    /// Another incarnation that had different data at `revision` and cannot be restored to it.
    pub other: Option<IncarnationSpan>,
}

/// The changes after a recovery point, which a restore discards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LostChanges {
    /// Number of transactions.
    pub changes: i64,
    /// When the newest change was recorded.
    pub until: Timestamp,
    /// Whether etcd has since been reset or restored, so that even more is lost.
    pub is_earlier_incarnation: bool,
}
