//! What happens during a run, for the log, events and metrics.

use jiff::Timestamp;
use policy::retention::rules::Removal;

/// What becomes of the backups from before etcd began again.
const OLD_BACKUPS: &str = "The last two backups taken before etcd was reset or restored are \
    retained for up to 13 months. Older backups will be pruned as new ones are taken, unless you \
    protect them with `etcd-lifeboat hold`";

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
                "cannot remove {name}, left over from an earlier run: {problem}. Remove it \
                 manually; backups are not affected"
            ),
            RunEvent::Defragmentation => write!(
                f,
                "etcd is defragmenting its database; the backup will start when \
                 defragmentation finishes"
            ),
            RunEvent::DamagedBase { name, problem } => write!(
                f,
                "backup {name} is corrupt on disk (snapshot offsets {problem}). The new backup is \
                 not affected. Check the disk, and run `etcd-lifeboat verify` on the older \
                 backups"
            ),
            RunEvent::Damaged { name, problem } => write!(
                f,
                "backup {name} is corrupt on disk: {problem}. Check the disk, and run \
                 `etcd-lifeboat verify` on the older backups"
            ),
            RunEvent::UnreadableBase { name, problem } => write!(
                f,
                "cannot read backup {name}: {problem}. The new backup will not depend on it. \
                 Check the disk, and run `etcd-lifeboat verify` on the unreadable backup"
            ),
            RunEvent::ManyPieces(name) => write!(
                f,
                "writing a full backup instead of an incremental one: the snapshot in \
                 backup {name} is too fragmented on disk"
            ),
            RunEvent::SharesNothing(problem) => write!(
                f,
                "writing a full backup instead of an incremental one: {problem}"
            ),
            RunEvent::Incomplete(problem) => write!(f, "retrying the backup: {problem}"),
            RunEvent::GivenUp(Removal { name, reason, .. }) => {
                write!(f, "removed backup {name} early: {reason}")
            }
            RunEvent::Removed(Removal { name, reason, .. }) => {
                write!(f, "removed backup {name}: {reason}")
            }
            RunEvent::KeptAsHistory(name) => write!(
                f,
                "backup {name} is now retained as an hourly or daily backup"
            ),
            RunEvent::HistoryRemovedForSpace(Removal { name, reason, .. }) => {
                write!(
                    f,
                    "removed backup {name} before its hourly or daily retention expired: {reason}"
                )
            }
            RunEvent::ChangesRemovedForSpace(since) => write!(
                f,
                "removed change log entries older than {since} to make room for this backup. This \
                 shortens the recovery window; free up space or use a larger disk"
            ),
            RunEvent::RemovalFailed(problem) => {
                write!(
                    f,
                    "cannot remove an old backup or change log segment to free up space: \
                     {problem}. Trying the next one"
                )
            }
            RunEvent::PruneFailed(problem) => write!(
                f,
                "the backup succeeded, but older backups could not be pruned: {problem}"
            ),
            RunEvent::LogbookFailed(problem) => f.write_str(problem),
            RunEvent::ClusterChanged { old_id, new_id } => write!(
                f,
                "detected a different cluster: the cluster ID changed from {old_id} to \
                 {new_id}. {OLD_BACKUPS}"
            ),
            RunEvent::RevisionFell { before, now } => write!(
                f,
                "the etcd revision on this node dropped from {before} to {now}. Either the data \
                 directory was wiped or older data was restored. For a read-only diagnosis, run \
                 `etcd-lifeboat cluster-restore` with no arguments on this node. {OLD_BACKUPS}"
            ),
            RunEvent::OtherData { revision } => write!(
                f,
                "etcd appears to have been reset or restored. The cluster ID is unchanged, but \
                 the history up to revision {revision} does not match the previous backup. \
                 {OLD_BACKUPS}"
            ),
        }
    }
}
