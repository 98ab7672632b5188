//! Decides which data a source and a point in time mean, for every command.
//!
//! The result has exactly the logged keys of that point, in the history that was current then.
//! Anything that may differ is a caveat. If the point is unavailable, the error names the nearest
//! ones.

use crate::backup_source::BackupSource;
use crate::caveat::{Caveat, CaveatKind};
use crate::error::RestoreError;
use crate::point_in_time::caveats::caveats_after_backup;
use crate::point_in_time::log_continuation::{LogContinuation, flush_change_log};
use crate::point_in_time::resolve_target::{
    PointSearch, caveat_if_previous, find_in_snapshot, previous_history_caveat,
};
use crate::read_objects::cluster_uid;
use crate::recovery_target::ResolvedRecoveryPoint;
use crate::select_snapshot::{
    LatestBackup, SelectSnapshotError, find_latest_backup, find_named_backup, is_same_path,
    no_latest_backup,
};
use crate::source::RestoreSource;
use change_log::TimestampedRevision;
use jiff::Timestamp;
use repository::change_log::{ChangeLog, ChangeLogSyncOutcome, SYNC_TIMEOUT, taken_at};
use repository::directory::Repository;
use repository::timeline::{PointInTime, Timeline};
use std::path::Path;
use text::escape::counted;

#[derive(Debug, thiserror::Error)]
pub enum ResolveError {
    #[error(transparent)]
    Select(#[from] SelectSnapshotError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The user declined to choose a cluster history.
    #[error("{0}")]
    NotChosen(String),
    #[error("this build cannot download off-site backups; specify the path of a downloaded one")]
    NotDownloaded,
}

/// Asks which of several cluster histories `latest` means, and returns the name of its backup.
pub type HistoryChooser<'c> = &'c dyn Fn(&LatestBackup) -> Result<String, ResolveError>;

pub struct Resolver<'r> {
    /// The backup directory. It need not exist if the source is a path.
    pub root: &'r Path,
    /// Returns whether the backup at a path can belong to this cluster.
    pub is_same_cluster: &'r dyn Fn(&Path) -> bool,
    /// Reads the Kubernetes cluster's UID from the backup at a path.
    pub cluster_uid: &'r dyn Fn(&Path) -> Option<String>,
    /// Without it, the default is used and explained in the result.
    pub choose: Option<HistoryChooser<'r>>,
}

/// Recorded changes that restoring a backup as it is would leave behind.
#[derive(Debug, Clone, Copy)]
pub struct OmittedChanges {
    /// The revision of the backup.
    pub after: i64,
    pub newest: TimestampedRevision,
}

impl OmittedChanges {
    pub fn describe(&self) -> String {
        let TimestampedRevision { revision, at } = self.newest;
        let changes = counted(revision.saturating_sub(self.after), "recorded change");
        format!("this backup omits {changes}, up to {at:.0} (revision {revision})")
    }

    pub fn caveat(&self) -> Caveat {
        CaveatKind::OmittedChanges.with(format!(
            "{}. To use the newest state, add --newest",
            self.describe()
        ))
    }
}

impl<'r> Resolver<'r> {
    /// Creates a resolver that accepts the backups of any cluster, and asks no questions.
    pub fn new(root: &'r Path) -> Self {
        Resolver {
            root,
            is_same_cluster: &|_| true,
            cluster_uid: &cluster_uid,
            choose: None,
        }
    }

    /// Resolves a source. Without a point in time, the result is a backup as it is. A URL must be
    /// replaced with the path of its download first.
    pub fn resolve(
        &self,
        source: &BackupSource,
        point: Option<PointInTime>,
    ) -> Result<ResolvedRecoveryPoint, ResolveError> {
        let named = match source {
            BackupSource::Latest => None,
            BackupSource::Name(name) => Some(find_named_backup(name, self.root)?),
            BackupSource::Path(path) => Some(path.clone()),
            BackupSource::Url(_) => return Err(ResolveError::NotDownloaded),
        };
        let as_is = |backup| ResolvedRecoveryPoint {
            backup,
            ..ResolvedRecoveryPoint::default()
        };
        Ok(match (named, point) {
            (None, None) => {
                let mut latest = self.latest()?;
                latest
                    .caveats
                    .extend(caveat_if_previous(self.root, &latest.backup));
                latest
            }
            (Some(backup), None) => as_is(backup),
            (None, Some(PointInTime::Newest)) => self.newest(self.latest()?, source)?,
            (Some(backup), Some(PointInTime::Newest)) => self.newest(as_is(backup), source)?,
            (None, Some(point)) => self.search(self.root, None, point)?,
            (Some(backup), Some(point)) => self.move_backup(&backup, point)?,
        })
    }

    /// Returns what `--newest` would add to `backup`, which `source` resolved to.
    pub fn omitted_changes(&self, source: &BackupSource, backup: &Path) -> Option<OmittedChanges> {
        if *source == BackupSource::Latest {
            flush_change_log(self.root);
        }
        // The caller reports an unreadable backup when it reads the data.
        let opened = RestoreSource::open(backup).ok()?;
        let after = opened.facts().ok()?.current_revision;
        let log = LogContinuation::furthest(&opened, after, &self.logs_for(source, backup))?;
        let newest = TimestampedRevision {
            revision: log.reached,
            at: log.end_time()?,
        };
        (newest.revision > after).then_some(OmittedChanges { after, newest })
    }

    fn latest(&self) -> Result<ResolvedRecoveryPoint, ResolveError> {
        let latest = find_latest_backup(self.root, self.is_same_cluster, self.cluster_uid);
        let mut latest = latest
            .map_err(SelectSnapshotError::from)?
            .ok_or_else(|| no_latest_backup(self.root))?;
        let (name, reason, is_fallback) = match self.choose {
            Some(choose) if !latest.others.is_empty() => {
                // Most of a history's data can be in its change log.
                for entry in std::iter::once(&latest.entry).chain(&latest.others) {
                    let path = self.root.join(&entry.name);
                    let later = self.omitted_changes(&BackupSource::Path(path.clone()), &path);
                    latest
                        .logged_until
                        .extend(later.map(|later| (entry.name.clone(), later.newest.revision)));
                }
                (choose(&latest)?, None, false)
            }
            _ => (latest.entry.name, Some(latest.reason), latest.is_fallback),
        };
        Ok(ResolvedRecoveryPoint {
            backup: self.root.join(name),
            reason,
            is_fallback,
            ..ResolvedRecoveryPoint::default()
        })
    }

    /// Returns the directories whose change logs define the newest state of a source.
    fn logs_for<'p>(&'p self, source: &BackupSource, backup: &'p Path) -> Vec<&'p Path> {
        match source {
            BackupSource::Latest => vec![backup, self.root],
            // A download into the backup directory may have stopped at an earlier point in time.
            _ if backup
                .parent()
                .is_some_and(|parent| is_same_path(parent, self.root)) =>
            {
                vec![backup, self.root]
            }
            _ if has_own_log(backup) => vec![backup],
            _ => vec![self.root],
        }
    }

    /// Rolls a backup forward as far as a change log continues it.
    fn newest(
        &self,
        mut resolved: ResolvedRecoveryPoint,
        source: &BackupSource,
    ) -> Result<ResolvedRecoveryPoint, RestoreError> {
        let backup = resolved.backup.clone();
        let (opened, dirs) = (
            RestoreSource::open(&backup)?,
            self.logs_for(source, &backup),
        );
        let mut revision = opened.facts()?.current_revision;
        resolved.at = opened.record.as_ref().map(taken_at);
        resolved.caveats = caveats_after_backup(&backup, None);
        let uses_root = dirs.contains(&self.root) && self.root.exists();
        if uses_root {
            resolved.caveats.extend(flush_change_log(self.root));
        }
        let log = LogContinuation::furthest(&opened, revision, &dirs);
        if let Some(log) = log.as_ref().filter(|log| log.reached > revision) {
            (revision, resolved.at, resolved.point) =
                (log.reached, log.end_time(), Some(log.end()));
        }
        resolved.revision = Some(revision);
        let mut obstacle = log.as_ref().and_then(LogContinuation::obstacle);
        let mut newest = None;
        if uses_root {
            let repository = Repository::open(self.root)?;
            let timeline = Timeline::load(&repository, &repository.entries_local_first()?)?;
            let local = log.as_ref().filter(|log| log.dir == self.root);
            let logged = local.and_then(|log| timeline.incarnation_number(log.last.incarnation));
            let listed = timeline
                .backups()
                .iter()
                .find(|listed| listed.path == backup);
            let incarnation = logged.or(listed.map(|listed| listed.incarnation));
            newest = incarnation.and_then(|incarnation| timeline.newest_point(incarnation));
            resolved.incarnation = newest.and_then(|newest| timeline.previous_incarnation(&newest));
            resolved
                .caveats
                .extend(resolved.incarnation.as_ref().map(previous_history_caveat));
        }
        if newest.map_or(log.is_none(), |newest| newest.revision > revision) {
            obstacle.get_or_insert_with(|| {
                format!(
                    "the backup directory {} has no change log that continues from there",
                    self.root.display()
                )
            });
        }
        resolved.caveats.extend(obstacle.map(|obstacle| {
            CaveatKind::OmittedChanges.with(format!(
                "any changes after revision {revision} are omitted: {obstacle}"
            ))
        }));
        Ok(resolved)
    }

    /// Moves the backup that the user specified to a time or revision.
    fn move_backup(
        &self,
        backup: &Path,
        point: PointInTime,
    ) -> Result<ResolvedRecoveryPoint, RestoreError> {
        let unrecoverable = |why, nearest| RestoreError::Unrecoverable {
            requested: point.to_string(),
            why,
            nearest,
        };
        if !(self.is_same_cluster)(backup) {
            let why = format!(
                "{} belongs to another cluster (its certificates do not match)",
                backup.display()
            );
            return Err(unrecoverable(why, "choose a backup of this cluster".into()));
        }
        let local = || self.search(self.root, Some(backup), point);
        match point
            .revision()
            .and_then(|revision| find_in_snapshot(self.root, backup, revision))
        {
            Some(found) if found.is_in_history => return Ok(found),
            // The node's log adds the data loss.
            Some(found) => return Ok(local().unwrap_or(found)),
            None => {}
        }
        // A backup's directory is a small repository, with any changes that were downloaded.
        let own = || self.search(backup, Some(backup), point);
        if has_own_log(backup) {
            return match own() {
                // That log ends shortly after the recovery point, so only the node's shows the loss.
                Ok(found) => Ok(ResolvedRecoveryPoint {
                    lost: local().ok().and_then(|local| local.lost),
                    ..found
                }),
                Err(error) => local().or(Err(error)),
            };
        }
        match (self.root.exists(), backup.is_dir()) {
            (true, true) => local().or_else(|error| own().or(Err(error))),
            (true, false) => local(),
            (false, true) => own(),
            (false, false) => {
                let own =
                    PointInTime::Revision(RestoreSource::open(backup)?.facts()?.current_revision);
                let why = format!(
                    "it is not in the snapshot, and there is no change log in {}",
                    self.root.display()
                );
                Err(unrecoverable(
                    why,
                    format!(
                        "set --backup-dir, or use the snapshot's own recovery point: {}",
                        own.flag()
                    ),
                ))
            }
        }
    }

    fn search(
        &self,
        root: &Path,
        backup: Option<&Path>,
        point: PointInTime,
    ) -> Result<ResolvedRecoveryPoint, RestoreError> {
        let repository = Repository::open(root)?;
        let complete_at = flush_up_to(&repository, point)
            .then(|| point.time())
            .flatten();
        let mut entries = repository.history_entries()?;
        if backup.is_none() {
            entries.retain(|entry| (self.is_same_cluster)(&root.join(&entry.name)));
        }
        let mut timeline = Timeline::load(&repository, &entries)?;
        timeline.complete_at = complete_at;
        PointSearch::new(root, &timeline, backup)?.find(point)
    }
}

/// Returns whether a backup was downloaded with its changes.
pub fn has_own_log(backup: &Path) -> bool {
    ChangeLog::inside(backup).dir().exists()
}

/// Asks a running server to flush its buffered changes if `point` is past the end of the change
/// log. Returns whether the server confirmed that the log is complete up to that point.
fn flush_up_to(repository: &Repository, point: PointInTime) -> bool {
    let log = ChangeLog::for_repository(repository);
    let last = log
        .list_segments()
        .unwrap_or_default()
        .pop()
        .map(|segment| segment.name);
    let is_beyond_log = match point.time() {
        // The next segment can have more changes from the last one's final second.
        Some(time) => time <= Timestamp::now() && last.is_none_or(|last| time >= last.until),
        None => point.revision() > last.map(|last| last.to.last_complete_revision()),
    };
    is_beyond_log && log.request_sync(repository, SYNC_TIMEOUT) == ChangeLogSyncOutcome::Known
}
