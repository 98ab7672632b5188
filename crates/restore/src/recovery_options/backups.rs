//! Lists the backups of one incarnation as recovery options, both alone and rolled forward with the
//! change log.

use super::cross_check::ReferenceBackup;
use super::ranking::RecoveryOptionVerdict::{Rejected, Verified};
use super::ranking::{RecoveryOption, RecoveryOptionSource};
use crate::plan::SourceCheckOptions;
use crate::point_in_time::caveats::point_in_time_caveats;
use crate::recovery_target::PointInTimeRevision;
use crate::source::RestoreSource;
use change_log::{LogPosition, SegmentName, covered_until};
use disk::progress::ProgressMonitor;
use etcd_file::new_cluster::DatabaseInfo;
use repository::change_log::{ChangeLog, ChangeLogError, taken_at};
use repository::directory::{Repository, RepositoryEntry, RepositoryEntryKind};
use std::path::Path;

/// Selects the backups to consider as recovery options.
pub struct CandidateBackupFilter<'b> {
    /// The backup directory. It may not exist.
    pub root: &'b Path,
    /// The backup that `latest` selects, if any. Only its incarnation is considered.
    pub latest: Option<&'b str>,
    /// Returns whether the backup at a path can belong to this cluster.
    pub is_same_cluster: &'b dyn Fn(&Path) -> bool,
}

#[derive(Default)]
pub(super) struct BackupRecoveryOptions {
    pub(super) options: Vec<RecoveryOption>,
    /// The newest valid backup.
    pub(super) reference: Option<ReferenceBackup>,
    /// The last revision of the change log that continues `reference`.
    pub(super) logged: Option<i64>,
}

impl CandidateBackupFilter<'_> {
    /// Lists options down to the newest valid backup. The change log reaches at least as far from
    /// there as from any older backup.
    pub(super) fn options(
        &self,
        checks: SourceCheckOptions,
        monitor: &dyn ProgressMonitor,
    ) -> BackupRecoveryOptions {
        let mut result = BackupRecoveryOptions::default();
        let Ok(repository) = Repository::open(self.root) else {
            return result;
        };
        for entry in self.newest_first(&repository) {
            let path = self.root.join(&entry.name);
            if !(self.is_same_cluster)(&path) {
                continue;
            }
            let record = entry.metadata();
            let backup = entry.name.clone();
            let backup_only = |verdict| RecoveryOption {
                time: record.map(taken_at),
                ..RecoveryOption::new(
                    RecoveryOptionSource::Backup { backup },
                    record.map(|record| record.snapshot.reached_revision()),
                    verdict,
                )
            };
            match open(&entry, &path, checks, monitor) {
                Ok((source, info)) => {
                    let mut reference = ReferenceBackup {
                        source,
                        revision: info.current_revision,
                        applied: info.consistent_index,
                        rolled_forward: None,
                        log: ChangeLog::for_repository(&repository),
                        segments: Vec::new(),
                    };
                    result.roll_forward(&mut reference, (self.root, &entry.name), monitor);
                    result.options.push(backup_only(Verified));
                    result.reference = Some(reference);
                    break;
                }
                Err(Rejection(reason)) => result.options.push(backup_only(Rejected(reason))),
            }
        }
        result
    }

    /// Returns the backups of the selected incarnation, and unreadable ones, whose incarnation is
    /// unknown.
    fn newest_first(&self, repository: &Repository) -> Vec<RepositoryEntry> {
        let entries = repository.entries().unwrap_or_default();
        let candidates = repository.candidates(&entries, &|| ());
        let incarnation_of = |name: &str| {
            candidates
                .iter()
                .find(|backup| backup.name == name)?
                .incarnation
        };
        let incarnation = self.latest.map(incarnation_of);
        let (mut backups, mut unreadable): (Vec<_>, Vec<_>) = entries
            .into_iter()
            .partition(|backup| backup.metadata().is_some());
        backups.retain(|backup| {
            incarnation.is_none_or(|incarnation| incarnation == incarnation_of(&backup.name))
        });
        backups.sort_by_key(|backup| {
            let order = backup
                .candidate()
                .map(|backup| (backup.revision, backup.sequence));
            std::cmp::Reverse(order)
        });
        unreadable.retain(|backup| {
            let is_newer = self
                .latest
                .is_none_or(|latest| backup.name.as_str() > latest);
            is_newer && matches!(backup.kind, RepositoryEntryKind::Unreadable(_))
        });
        unreadable.into_iter().chain(backups).collect()
    }
}

/// Why a backup cannot be restored.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Rejection(String);

/// Opens and verifies a backup as a restore would, or returns the reason for rejecting it.
fn open(
    entry: &RepositoryEntry,
    path: &Path,
    checks: SourceCheckOptions,
    monitor: &dyn ProgressMonitor,
) -> Result<(RestoreSource, DatabaseInfo), Rejection> {
    if let RepositoryEntryKind::Unreadable(problem) = &entry.kind {
        return Err(Rejection(problem.clone()));
    }
    let record = entry.metadata();
    if let Some(missing) = record.and_then(|record| record.incomplete.clone()) {
        return Err(Rejection(missing));
    }
    let source = RestoreSource::open(path).map_err(|error| Rejection(error.reason()))?;
    let info = checks.verify(&source, monitor);
    Ok((source, info.map_err(|error| Rejection(error.reason()))?))
}

/// The part of the change log that follows a backup.
struct LogContinuation {
    /// The intact segments, from the one that ends with the backup.
    intact: Vec<SegmentName>,
    /// The error in the segment after `intact`, if any.
    damage: Option<ChangeLogError>,
    last: SegmentName,
}

impl BackupRecoveryOptions {
    fn roll_forward(
        &mut self,
        reference: &mut ReferenceBackup,
        (root, backup): (&Path, &str),
        monitor: &dyn ProgressMonitor,
    ) {
        // A backup that was downloaded with its changes has a log of its own.
        let logs = [(true, root.join(backup)), (false, root.into())].into_iter();
        let found = logs.filter_map(|(is_downloaded, dir)| {
            Some((
                find_continuation(reference, &ChangeLog::inside(&dir))?,
                is_downloaded,
                dir,
            ))
        });
        let furthest = found.max_by_key(|(own, ..)| covered_until(&own.intact, reference.revision));
        let Some((continuation, is_downloaded, root)) = furthest else {
            return;
        };
        reference.log = ChangeLog::inside(&root);
        let (intact, last) = (continuation.intact, continuation.last);
        let history = last.incarnation.number;
        let option = |revision, verdict| {
            let backup = backup.into();
            let source = RecoveryOptionSource::BackupAndChangeLog {
                backup,
                history,
                is_downloaded,
            };
            RecoveryOption::new(source, Some(revision), verdict)
        };
        let logged = last.to.last_complete_revision();
        let reached = covered_until(&intact, reference.revision);
        self.logged = Some(logged);
        if logged > reached {
            let reason = match continuation.damage {
                Some(damage) => damage.to_string(),
                None => format!("the change log has a gap after revision {reached}"),
            };
            self.options.push(option(logged, Rejected(reason)));
        }
        if reached > reference.revision {
            reference.source.point = Some(PointInTimeRevision {
                repository: root,
                incarnation: history,
                revision: reached,
            });
            let end = intact
                .iter()
                .rfind(|segment| segment.to.last_complete_revision() == reached);
            self.options
                .push(match point_in_time_caveats(&reference.source, monitor) {
                    Ok(caveats) => RecoveryOption {
                        time: end.map(|end| end.until),
                        caveats,
                        ..option(reached, Verified)
                    },
                    Err(error) => option(reached, Rejected(error.reason())),
                });
            reference.rolled_forward = reference.source.point.take();
        }
        reference.segments = intact;
    }
}

/// Finds the segments that continue a backup. If etcd was restored to that backup, several
/// incarnations continue it, and the newest one has the cluster's last state.
fn find_continuation(reference: &ReferenceBackup, log: &ChangeLog) -> Option<LogContinuation> {
    let source = &reference.source;
    let end = LogPosition::end_of(reference.revision);
    let segments = log.list_segments().ok()?;
    let names: Vec<_> = segments.iter().map(|segment| segment.name).collect();
    let record = source.record.as_ref();
    let cluster_id = record.map(|record| &record.member.cluster_id);
    let mut histories = names
        .chunk_by(|segment, next| segment.incarnation == next.incarnation)
        .rev();
    histories.find_map(|names| {
        let last = *names.last()?;
        let later: Vec<_> = names.iter().filter(|name| name.to >= end).collect();
        let is_same_cluster = cluster_id == Some(&format!("{:x}", last.incarnation.cluster_id));
        names.first().filter(|first| first.after <= end)?;
        later.first()?;
        let (mut intact, mut damage) = (Vec::new(), None);
        for name in later {
            match log.verify(name) {
                Ok(()) => intact.push(*name),
                // The restore can do without the segment that ends with the backup.
                Err(_) if name.to == end => {}
                Err(error) => {
                    damage = Some(error);
                    break;
                }
            }
        }
        // If the segments around the backup are lost, only the cluster ID can be compared.
        let is_comparable = intact.first().is_some_and(|first| first.after <= end);
        let belongs = if is_comparable {
            let (history, _) = log.history_from_segments(intact.iter().take(2));
            source.is_continued_by(&history).unwrap_or(is_same_cluster)
        } else {
            is_same_cluster
        };
        belongs.then_some(LogContinuation {
            intact,
            damage,
            last,
        })
    })
}
