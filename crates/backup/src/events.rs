//! Defines the events that a backup run reports to logs, Kubernetes events and metrics.

use jiff::Timestamp;
use policy::retention::rules::BackupRemoval;

/// Explains the retention of backups from before etcd was reset or restored.
const PREVIOUS_BACKUPS_NOTE: &str = "The last two backups taken before etcd was reset or restored are \
    retained for up to 13 months. Older backups will be pruned as new ones are taken, unless you \
    protect them with `etcd-lifeboat hold`";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupRunEvent {
    /// Files left over from an earlier run were removed.
    Swept(String),
    /// Files left over from an earlier run cannot be removed.
    SweepFailed { name: String, problem: String },
    /// The run is waiting for etcd to finish defragmenting.
    Defragmentation,
    /// The base backup is corrupt on disk. The affected pages were rewritten, not shared.
    DamagedBase {
        name: String,
        /// The corrupt byte range.
        problem: String,
    },
    /// A backup that the new one was compared with is corrupt on disk.
    Damaged { name: String, problem: String },
    /// A candidate for the base backup is unreadable, so an older one is used.
    UnreadableBase { name: String, problem: String },
    /// The named backup is too fragmented to be a base, so a full backup is written.
    ManyPieces(String),
    /// The filesystem supports reflinks, but a full backup is written for the given reason.
    SharesNothing(String),
    /// The snapshot is missing records. It is retained, and the run is retried.
    Incomplete(String),
    /// A verified backup was removed to free space for this run.
    GivenUp(BackupRemoval),
    /// Retention removed a backup.
    Removed(BackupRemoval),
    /// The named backup moved to tiered retention.
    KeptAsHistory(String),
    /// An hourly or daily backup was removed to free space for this run.
    HistoryRemovedForSpace(BackupRemoval),
    /// Change log entries older than this time were removed to free space for this run.
    ChangesRemovedForSpace(Timestamp),
    /// A removal to free space failed. The run tries the next candidate.
    RemovalFailed(String),
    /// Retention could not remove a backup. The new backup is complete.
    PruneFailed(String),
    /// The run could not be recorded in the logbook. Backups are not affected.
    LogbookFailed(String),
    /// The cluster ID differs from that of the previous backup.
    ClusterChanged { old_id: String, new_id: String },
    /// The revision is lower than in the previous backup of the same member.
    RevisionFell { before: i64, now: i64 },
    /// The IDs are unchanged, but the history does not match the previous backup.
    OtherData { revision: i64 },
}

impl BackupRunEvent {
    /// Returns whether the event needs an administrator's attention.
    #[must_use]
    pub fn is_warning(&self) -> bool {
        !matches!(
            self,
            BackupRunEvent::Swept(_)
                | BackupRunEvent::Defragmentation
                | BackupRunEvent::ManyPieces(_)
                | BackupRunEvent::Removed(_)
                | BackupRunEvent::KeptAsHistory(_)
                | BackupRunEvent::HistoryRemovedForSpace(_)
        )
    }
}

impl std::fmt::Display for BackupRunEvent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            BackupRunEvent::Swept(name) => {
                write!(f, "removed {name}, left over from an earlier run")
            }
            BackupRunEvent::SweepFailed { name, problem } => write!(
                f,
                "cannot remove {name}, left over from an earlier run: {problem}. Remove it \
                 manually; backups are not affected"
            ),
            BackupRunEvent::Defragmentation => write!(
                f,
                "etcd is defragmenting its database; the backup will start when \
                 defragmentation finishes"
            ),
            BackupRunEvent::DamagedBase { name, problem } => write!(
                f,
                "backup {name} is corrupt on disk (snapshot offsets {problem}). The new backup is \
                 not affected. Check the disk, and run `etcd-lifeboat verify` on the older \
                 backups"
            ),
            BackupRunEvent::Damaged { name, problem } => write!(
                f,
                "backup {name} is corrupt on disk: {problem}. Check the disk, and run \
                 `etcd-lifeboat verify` on the older backups"
            ),
            BackupRunEvent::UnreadableBase { name, problem } => write!(
                f,
                "cannot read backup {name}: {problem}. The new backup will not depend on it. \
                 Check the disk, and run `etcd-lifeboat verify` on the unreadable backup"
            ),
            BackupRunEvent::ManyPieces(name) => write!(
                f,
                "writing a full backup instead of an incremental one: the snapshot in \
                 backup {name} is too fragmented on disk"
            ),
            BackupRunEvent::SharesNothing(problem) => write!(
                f,
                "writing a full backup instead of an incremental one: {problem}"
            ),
            BackupRunEvent::Incomplete(problem) => write!(f, "retrying the backup: {problem}"),
            BackupRunEvent::GivenUp(BackupRemoval { name, reason, .. }) => {
                write!(f, "removed backup {name} early: {reason}")
            }
            BackupRunEvent::Removed(BackupRemoval { name, reason, .. }) => {
                write!(f, "removed backup {name}: {reason}")
            }
            BackupRunEvent::KeptAsHistory(name) => write!(
                f,
                "backup {name} is now retained as an hourly or daily backup"
            ),
            BackupRunEvent::HistoryRemovedForSpace(BackupRemoval { name, reason, .. }) => {
                write!(
                    f,
                    "removed backup {name} before its retention period expired: {reason}"
                )
            }
            BackupRunEvent::ChangesRemovedForSpace(since) => write!(
                f,
                "removed change log entries older than {since} to make room for this backup. This \
                 shortens the recovery window; free up space or use a larger disk"
            ),
            BackupRunEvent::RemovalFailed(problem) => {
                write!(
                    f,
                    "cannot remove an old backup or change log segment to free up space: \
                     {problem}. Trying the next one"
                )
            }
            BackupRunEvent::PruneFailed(problem) => write!(
                f,
                "the backup succeeded, but older backups could not be pruned: {problem}"
            ),
            BackupRunEvent::LogbookFailed(problem) => f.write_str(problem),
            BackupRunEvent::ClusterChanged { old_id, new_id } => write!(
                f,
                "detected a different cluster: the cluster ID changed from {old_id} to \
                 {new_id}. {PREVIOUS_BACKUPS_NOTE}"
            ),
            BackupRunEvent::RevisionFell { before, now } => write!(
                f,
                "the etcd revision on this node dropped from {before} to {now}. Either the data \
                 directory was wiped or older data was restored. For a read-only diagnosis, run \
                 `etcd-lifeboat cluster-restore` with no arguments on this node. {PREVIOUS_BACKUPS_NOTE}"
            ),
            BackupRunEvent::OtherData { revision } => write!(
                f,
                "etcd appears to have been reset or restored. The cluster ID is unchanged, but \
                 the history up to revision {revision} does not match the previous backup. \
                 {PREVIOUS_BACKUPS_NOTE}"
            ),
        }
    }
}
