//! What happens during a run, for the log, events and metrics.

use backup_plan::retention::Removal;
use jiff::Timestamp;

/// What becomes of the backups from before etcd began again.
const OLD_BACKUPS: &str = "The newest backup from before stays for 13 months, unless the disk gets full. New backups take the places of the others. To keep one, run `etcd-lifeboat hold` with its name";

/// An event during a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunEvent {
    /// Files left over from an earlier run were removed.
    Swept(String),
    /// Files left over from an earlier run cannot be removed.
    SweepFailed {
        /// Their name in the repository.
        name: String,
        /// Why they cannot be removed.
        problem: String,
    },
    /// The run waits, because etcd defragments its database.
    Defragmentation,
    /// The disk has damaged the backup with which the new one shares pages. What is damaged was written again.
    DamagedBase {
        /// The name of the damaged backup.
        name: String,
        /// Where it is damaged.
        problem: String,
    },
    /// The disk has damaged a backup with which the new one was compared.
    Damaged {
        /// The name of the damaged backup.
        name: String,
        /// Where it is damaged.
        problem: String,
    },
    /// A proven backup with which the new one would share pages cannot be read. An older one is used.
    UnreadableBase {
        /// The name of the backup.
        name: String,
        /// What cannot be read.
        problem: String,
    },
    /// The snapshot of this backup is in so many pieces that the new one is written as a whole.
    ManyPieces(String),
    /// Why the new backup shares no pages with the newest one, although this filesystem can do it.
    SharesNothing(String),
    /// Records are missing from the snapshot. It is kept, and the run is tried again.
    Incomplete(String),
    /// A proven backup was removed to free space for this run.
    GivenUp(Removal),
    /// Retention removed a backup.
    Removed(Removal),
    /// This backup is now history: retention no longer removes it.
    KeptAsHistory(String),
    /// A backup of the history was removed to free space for this run.
    HistoryRemovedForSpace(Removal),
    /// The oldest changes of the change log were removed to free space for this run. It begins here now.
    ChangesRemovedForSpace(Timestamp),
    /// A backup or old changes could not be removed to free space for this run. Others are removed instead.
    RemovalFailed(String),
    /// Retention could not remove a backup. The new backup is complete.
    PruneFailed(String),
    /// The logbook does not have this run. Backups do not need it.
    LogbookFailed(String),
    /// The cluster id differs from that of the previous backup.
    ClusterChanged {
        /// The cluster id of the previous backup.
        old_id: String,
        /// The cluster id of this backup.
        new_id: String,
    },
    /// The revision is lower than in the previous backup of the same member.
    RevisionFell {
        /// The revision of the previous backup.
        before: i64,
        /// The revision of this backup.
        now: i64,
    },
    /// The same ids go on with other data than in the previous backup, at this revision.
    OtherData {
        /// The revision of this backup.
        revision: i64,
    },
}

impl RunEvent {
    /// Whether an administrator should look at this event.
    #[must_use]
    pub fn is_warning(&self) -> bool {
        !matches!(
            self,
            RunEvent::Swept(_)
                | RunEvent::Defragmentation
                | RunEvent::ManyPieces(_)
                | RunEvent::Removed(_)
                | RunEvent::KeptAsHistory(_)
                | RunEvent::HistoryRemovedForSpace(_)
        )
    }
}

impl std::fmt::Display for RunEvent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            RunEvent::Swept(name) => write!(f, "removed {name}, left over from an earlier run"),
            RunEvent::SweepFailed { name, problem } => write!(
                f,
                "cannot remove {name}, left over from an earlier run: {problem}; remove it by hand. Backups continue"
            ),
            RunEvent::Defragmentation => write!(
                f,
                "etcd defragments its database: the backup begins after that"
            ),
            RunEvent::DamagedBase { name, problem } => write!(
                f,
                "backup {name} is damaged on the disk: its snapshot at offsets {problem}. The new backup is whole and does not share this part. Run `etcd-lifeboat verify` on the older backups too, and check the disk"
            ),
            RunEvent::Damaged { name, problem } => write!(
                f,
                "the disk has damaged backup {name}: {problem}. Run `etcd-lifeboat verify` on the older backups too, and check the disk"
            ),
            RunEvent::UnreadableBase { name, problem } => write!(
                f,
                "backup {name} cannot be read, so the new backup shares no space with it: {problem}. Run `etcd-lifeboat verify` on it, and check the disk"
            ),
            RunEvent::ManyPieces(name) => write!(
                f,
                "the snapshot of backup {name} is in too many pieces on the disk, so the new one is written as a whole and shares no space with earlier ones"
            ),
            RunEvent::SharesNothing(problem) => write!(
                f,
                "the new backup is written as a whole and shares no space with earlier ones: {problem}"
            ),
            RunEvent::Incomplete(problem) => write!(f, "the run is tried again: {problem}"),
            RunEvent::GivenUp(Removal { name, reason, .. }) => {
                write!(f, "removed backup {name} to free space: {reason}")
            }
            RunEvent::Removed(Removal { name, reason, .. }) => {
                write!(f, "removed backup {name}: {reason}")
            }
            RunEvent::KeptAsHistory(name) => write!(f, "backup {name} is kept as history"),
            RunEvent::HistoryRemovedForSpace(Removal { name, reason, .. }) => {
                write!(f, "removed history backup {name} to free space: {reason}")
            }
            RunEvent::ChangesRemovedForSpace(since) => write!(
                f,
                "the change log begins at {since} now: older changes were removed to free space for this backup. Free some space on the disk, or use a larger one"
            ),
            RunEvent::RemovalFailed(problem) => {
                write!(
                    f,
                    "an old backup or old changes could not be removed to free space, so the run tries others: {problem}"
                )
            }
            RunEvent::PruneFailed(problem) => write!(
                f,
                "the backup was made, but older backups could not be removed: {problem}"
            ),
            RunEvent::LogbookFailed(problem) => f.write_str(problem),
            RunEvent::ClusterChanged { old_id, new_id } => write!(
                f,
                "the cluster id has changed from {old_id} to {new_id}: this is another cluster than before. {OLD_BACKUPS}"
            ),
            RunEvent::RevisionFell { before, now } => write!(
                f,
                "the revision of this member has fallen from {before} to {now}: its data directory was emptied, or older data was restored. Run `etcd-lifeboat cluster-restore` on this node to see what to do. {OLD_BACKUPS}"
            ),
            RunEvent::OtherData { revision } => write!(
                f,
                "at revision {revision}, this etcd does not continue the previous backup, although its ids are the same: the cluster was created again, or older data was restored. {OLD_BACKUPS}"
            ),
        }
    }
}
