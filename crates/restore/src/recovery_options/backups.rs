//! Lists the backups of one incarnation as recovery options, both alone and rolled forward with the
//! change log.

use super::cross_check::ReferenceBackup;
use super::ranking::RecoveryOptionVerdict::{Rejected, Verified};
use super::ranking::{RecoveryOption, RecoveryOptionSource};
use crate::caveat::{Caveat, CaveatKind};
use crate::plan::SourceCheckOptions;
use crate::point_in_time::caveats::{caveats_after_backup, point_in_time_caveats};
use crate::point_in_time::log_continuation::{LogContinuation, flush_change_log};
use crate::point_in_time::resolve_target::caveat_if_previous;
use crate::source::RestoreSource;
use disk::progress::ProgressMonitor;
use etcd_file::new_cluster::DatabaseInfo;
use repository::change_log::{ChangeLog, taken_at};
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
        let unflushed = self.latest.and_then(|_| flush_change_log(self.root));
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
                    result.add_caveats(self.root, &path, unflushed);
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

impl BackupRecoveryOptions {
    /// Adds the ways in which the options that start from `backup` fall short of the newest state.
    fn add_caveats(&mut self, root: &Path, backup: &Path, unflushed: Option<Caveat>) {
        let valid = self.options.iter().filter(|option| option.is_valid());
        let reached = valid.filter_map(|option| option.revision).max();
        let unusable = self
            .options
            .iter()
            .find(|option| option.revision > reached)
            .map(|option| {
                let (source, point, verdict) =
                    (&option.source, option.recovery_point(), &option.verdict);
                CaveatKind::OmittedChanges.with(format!(
                    "{source} has newer data ({point}), but was {verdict}"
                ))
            });
        let mut caveats = caveats_after_backup(backup, None);
        caveats.extend(
            [unusable, unflushed, caveat_if_previous(root, backup)]
                .into_iter()
                .flatten(),
        );
        for option in self.options.iter_mut().filter(|option| option.is_valid()) {
            option.caveats.extend_from_slice(&caveats);
        }
    }

    fn roll_forward(
        &mut self,
        reference: &mut ReferenceBackup,
        (root, backup): (&Path, &str),
        monitor: &dyn ProgressMonitor,
    ) {
        // A backup that was downloaded with its changes has a log of its own.
        let path = root.join(backup);
        let Some(continuation) =
            LogContinuation::furthest(&reference.source, reference.revision, &[&path, root])
        else {
            return;
        };
        reference.log = ChangeLog::inside(&continuation.dir);
        let (last, is_downloaded) = (continuation.last, continuation.dir == path);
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
        let reached = continuation.reached;
        self.logged = Some(logged);
        if let Some(reason) = continuation.obstacle() {
            self.options.push(option(logged, Rejected(reason)));
        }
        if reached > reference.revision {
            reference.source.point = Some(continuation.end());
            self.options
                .push(match point_in_time_caveats(&reference.source, monitor) {
                    Ok(caveats) => RecoveryOption {
                        time: continuation.end_time(),
                        caveats,
                        ..option(reached, Verified)
                    },
                    Err(error) => option(reached, Rejected(error.reason())),
                });
            reference.rolled_forward = reference.source.point.take();
        }
        reference.segments = continuation.intact;
    }
}
