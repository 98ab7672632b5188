//! Defines and derives the events that a backup run reports to logs, Kubernetes events and metrics.

use jiff::Timestamp;
use policy::metadata::BackupMetadata;
use policy::retention::rules::BackupRemoval;
use policy::source_selection::StreamReason;
use repository::directory::{Repository, RepositoryError};
use repository::prune::PruneOutcome;

/// Explains the retention of backups from before etcd was reset or restored.
const PREVIOUS_BACKUPS_NOTE: &str = "The last two backups taken before etcd was reset or restored are \
    retained for up to 13 months. Older backups will be pruned as new ones are taken, unless you \
    protect them with `etcd-lifeboat hold`";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupRunEvent {
    #[error("removed {0}, left over from an earlier run")]
    Swept(String),
    #[error(
        "cannot remove {name}, left over from an earlier run: {problem}. Remove it \
         manually; backups are not affected"
    )]
    SweepFailed { name: String, problem: String },
    #[error(
        "etcd is defragmenting its database; the backup will start when \
         defragmentation finishes"
    )]
    Defragmentation,
    /// The base backup is corrupt on disk. The affected pages were rewritten, not shared.
    #[error(
        "backup {name} is corrupt on disk (snapshot offsets {problem}). The new backup is \
         not affected. Check the disk, and run `etcd-lifeboat verify` on the older \
         backups"
    )]
    DamagedBase {
        name: String,
        /// The corrupt byte range.
        problem: String,
    },
    #[error(
        "backup {name} is corrupt on disk: {problem}. Check the disk, and run \
         `etcd-lifeboat verify` on the older backups"
    )]
    Damaged { name: String, problem: String },
    /// A candidate for the base backup is unreadable, so an older one is used.
    #[error(
        "cannot read backup {name}: {problem}. The new backup will not depend on it. \
         Check the disk, and run `etcd-lifeboat verify` on the unreadable backup"
    )]
    UnreadableBase { name: String, problem: String },
    /// The named backup is too fragmented to be a base, so a full backup is written.
    #[error(
        "writing a full backup instead of an incremental one: the snapshot in \
         backup {0} is too fragmented on disk"
    )]
    FragmentedBase(String),
    /// An incremental backup was possible, but a full backup is written for the given reason.
    #[error("writing a full backup instead of an incremental one: {0}")]
    IncrementalFailed(String),
    #[error("writing a full backup, because an expired snapshot file cannot be reused: {0}")]
    SpareUnused(String),
    #[error("streaming the snapshot because {reason}: {detail}")]
    Streaming {
        reason: StreamReason,
        detail: String,
    },
    #[error("starting over because {}", StreamReason::Interrupted)]
    CopyRestarted,
    /// The snapshot is missing records. It is retained, and the run is retried.
    #[error("retrying the backup: {0}")]
    Incomplete(String),
    /// A verified backup was removed to free space for this run.
    #[error("removed backup {} early: {}", .0.name, .0.reason)]
    RemovedForSpace(BackupRemoval),
    #[error("removed backup {}: {}", .0.name, .0.reason)]
    Removed(BackupRemoval),
    #[error("backup {0} is now retained as an hourly or daily backup")]
    KeptAsHistory(String),
    /// An hourly or daily backup was removed to free space for this run.
    #[error("removed backup {} before its retention period expired: {}", .0.name, .0.reason)]
    HistoryRemovedForSpace(BackupRemoval),
    /// Change log entries older than this time were removed to free space for this run.
    #[error(
        "removed change log entries older than {0} to make room for this backup. This \
         shortens the recovery window; free up space or use a larger disk"
    )]
    ChangesRemovedForSpace(Timestamp),
    /// A removal to free space failed. The run tries the next candidate.
    #[error(
        "cannot remove an old backup or change log segment to free up space: \
         {0}. Trying the next one"
    )]
    RemovalFailed(String),
    /// Retention could not remove a backup. The new backup is complete.
    #[error("the backup succeeded, but older backups could not be pruned: {0}")]
    PruneFailed(String),
    /// The run could not be recorded in the logbook. Backups are not affected.
    #[error("{0}")]
    LogbookFailed(String),
    #[error(
        "detected a different cluster: the cluster ID changed from {old_id} to \
         {new_id}. {PREVIOUS_BACKUPS_NOTE}"
    )]
    ClusterChanged { old_id: String, new_id: String },
    #[error(
        "the etcd revision on this node dropped from {before} to {now}. Either the data \
         directory was wiped or older data was restored. For a read-only diagnosis, run \
         `etcd-lifeboat cluster-restore` with no arguments on this node. {PREVIOUS_BACKUPS_NOTE}"
    )]
    RevisionDecreased { before: i64, now: i64 },
    /// The IDs are unchanged, but the history does not match the previous backup.
    #[error(
        "etcd appears to have been reset or restored. The cluster ID is unchanged, but \
         the history up to revision {revision} does not match the previous backup. \
         {PREVIOUS_BACKUPS_NOTE}"
    )]
    DataDiverged { revision: i64 },
}

impl BackupRunEvent {
    pub fn is_warning(&self) -> bool {
        if let Self::Streaming { reason, .. } = self {
            return reason.is_unexpected();
        }
        !matches!(
            self,
            Self::Swept(_)
                | Self::SpareUnused(_)
                | Self::CopyRestarted
                | Self::Defragmentation
                | Self::FragmentedBase(_)
                | Self::Removed(_)
                | Self::KeptAsHistory(_)
                | Self::HistoryRemovedForSpace(_)
        )
    }
}

/// Returns an event if `new` belongs to a different incarnation than the previous verified backup.
/// A flawed backup never starts an incarnation.
pub(crate) fn detect_new_incarnation(
    repository: &Repository,
    new: &BackupMetadata,
) -> Option<BackupRunEvent> {
    if new.source_defect().is_some() {
        return None;
    }
    let mut newest = repository.local_entries().ok()?;
    newest.retain(|entry| entry.candidate().is_some_and(|backup| backup.verified));
    newest.truncate(2);
    let newest = repository.candidates(&newest, &|| ());
    let [now, before] = &newest[..] else {
        return None;
    };
    if now.cluster_id != before.cluster_id {
        return Some(BackupRunEvent::ClusterChanged {
            old_id: before.cluster_id.clone(),
            new_id: now.cluster_id.clone(),
        });
    }
    if now.member_id == before.member_id && now.revision < before.revision {
        return Some(BackupRunEvent::RevisionDecreased {
            before: before.revision,
            now: now.revision,
        });
    }
    let is_new_incarnation = before.incarnation.is_some() && now.incarnation != before.incarnation;
    is_new_incarnation.then_some(BackupRunEvent::DataDiverged {
        revision: now.revision,
    })
}

pub(crate) fn prune_events(result: Result<PruneOutcome, RepositoryError>) -> Vec<BackupRunEvent> {
    let pruned = match result {
        Ok(pruned) => pruned,
        Err(error) => return vec![BackupRunEvent::PruneFailed(error.to_string())],
    };
    let promoted = pruned
        .promoted
        .into_iter()
        .map(BackupRunEvent::KeptAsHistory);
    let removed = pruned.removed.into_iter().map(BackupRunEvent::Removed);
    let failed = (!pruned.failed.is_empty()).then(|| pruned.failed.join("; "));
    let failed = failed.map(BackupRunEvent::PruneFailed);
    let unused = pruned.spare_problem.map(BackupRunEvent::SpareUnused);
    promoted
        .chain(removed)
        .chain(unused)
        .chain(failed)
        .collect()
}
