//! Defines and derives the events that a backup run reports to logs, Kubernetes events and metrics.

use jiff::Timestamp;
use policy::metadata::BackupMetadata;
use policy::retention::rules::BackupRemoval;
use repository::directory::{Repository, RepositoryError};
use repository::prune::PruneOutcome;

/// Explains the retention of backups from before etcd was reset or restored.
const PREVIOUS_BACKUPS_NOTE: &str = "The last two backups taken before etcd was reset or restored are \
    retained for up to 13 months. Older backups will be pruned as new ones are taken, unless you \
    protect them with `etcd-lifeboat hold`";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupRunEvent {
    Swept(String),
    SweepFailed {
        name: String,
        problem: String,
    },
    Defragmentation,
    /// The base backup is corrupt on disk. The affected pages were rewritten, not shared.
    DamagedBase {
        name: String,
        /// The corrupt byte range.
        problem: String,
    },
    Damaged {
        name: String,
        problem: String,
    },
    /// A candidate for the base backup is unreadable, so an older one is used.
    UnreadableBase {
        name: String,
        problem: String,
    },
    /// The named backup is too fragmented to be a base, so a full backup is written.
    FragmentedBase(String),
    /// The filesystem supports reflinks, but a full backup is written for the given reason.
    ReflinkUnused(String),
    /// The snapshot is missing records. It is retained, and the run is retried.
    Incomplete(String),
    /// A verified backup was removed to free space for this run.
    RemovedForSpace(BackupRemoval),
    Removed(BackupRemoval),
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
    ClusterChanged {
        old_id: String,
        new_id: String,
    },
    RevisionDecreased {
        before: i64,
        now: i64,
    },
    /// The IDs are unchanged, but the history does not match the previous backup.
    DataDiverged {
        revision: i64,
    },
}

impl BackupRunEvent {
    #[must_use]
    pub fn is_warning(&self) -> bool {
        !matches!(
            self,
            Self::Swept(_)
                | Self::Defragmentation
                | Self::FragmentedBase(_)
                | Self::Removed(_)
                | Self::KeptAsHistory(_)
                | Self::HistoryRemovedForSpace(_)
        )
    }
}

impl std::fmt::Display for BackupRunEvent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Swept(name) => {
                write!(f, "removed {name}, left over from an earlier run")
            }
            Self::SweepFailed { name, problem } => write!(
                f,
                "cannot remove {name}, left over from an earlier run: {problem}. Remove it \
                 manually; backups are not affected"
            ),
            Self::Defragmentation => write!(
                f,
                "etcd is defragmenting its database; the backup will start when \
                 defragmentation finishes"
            ),
            Self::DamagedBase { name, problem } => write!(
                f,
                "backup {name} is corrupt on disk (snapshot offsets {problem}). The new backup is \
                 not affected. Check the disk, and run `etcd-lifeboat verify` on the older \
                 backups"
            ),
            Self::Damaged { name, problem } => write!(
                f,
                "backup {name} is corrupt on disk: {problem}. Check the disk, and run \
                 `etcd-lifeboat verify` on the older backups"
            ),
            Self::UnreadableBase { name, problem } => write!(
                f,
                "cannot read backup {name}: {problem}. The new backup will not depend on it. \
                 Check the disk, and run `etcd-lifeboat verify` on the unreadable backup"
            ),
            Self::FragmentedBase(name) => write!(
                f,
                "writing a full backup instead of an incremental one: the snapshot in \
                 backup {name} is too fragmented on disk"
            ),
            Self::ReflinkUnused(problem) => write!(
                f,
                "writing a full backup instead of an incremental one: {problem}"
            ),
            Self::Incomplete(problem) => write!(f, "retrying the backup: {problem}"),
            Self::RemovedForSpace(BackupRemoval { name, reason, .. }) => {
                write!(f, "removed backup {name} early: {reason}")
            }
            Self::Removed(BackupRemoval { name, reason, .. }) => {
                write!(f, "removed backup {name}: {reason}")
            }
            Self::KeptAsHistory(name) => write!(
                f,
                "backup {name} is now retained as an hourly or daily backup"
            ),
            Self::HistoryRemovedForSpace(BackupRemoval { name, reason, .. }) => {
                write!(
                    f,
                    "removed backup {name} before its retention period expired: {reason}"
                )
            }
            Self::ChangesRemovedForSpace(since) => write!(
                f,
                "removed change log entries older than {since} to make room for this backup. This \
                 shortens the recovery window; free up space or use a larger disk"
            ),
            Self::RemovalFailed(problem) => {
                write!(
                    f,
                    "cannot remove an old backup or change log segment to free up space: \
                     {problem}. Trying the next one"
                )
            }
            Self::PruneFailed(problem) => write!(
                f,
                "the backup succeeded, but older backups could not be pruned: {problem}"
            ),
            Self::LogbookFailed(problem) => f.write_str(problem),
            Self::ClusterChanged { old_id, new_id } => write!(
                f,
                "detected a different cluster: the cluster ID changed from {old_id} to \
                 {new_id}. {PREVIOUS_BACKUPS_NOTE}"
            ),
            Self::RevisionDecreased { before, now } => write!(
                f,
                "the etcd revision on this node dropped from {before} to {now}. Either the data \
                 directory was wiped or older data was restored. For a read-only diagnosis, run \
                 `etcd-lifeboat cluster-restore` with no arguments on this node. {PREVIOUS_BACKUPS_NOTE}"
            ),
            Self::DataDiverged { revision } => write!(
                f,
                "etcd appears to have been reset or restored. The cluster ID is unchanged, but \
                 the history up to revision {revision} does not match the previous backup. \
                 {PREVIOUS_BACKUPS_NOTE}"
            ),
        }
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
    newest.retain(|entry| {
        entry
            .candidate()
            .is_some_and(|candidate| candidate.verified)
    });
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
    promoted.chain(removed).chain(failed).collect()
}
